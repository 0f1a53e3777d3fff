-- Locks: a hash of holders for each key. A holder either has a time limit, or is a reservation, which holds the lock
-- for as long as its lease lasts. `locks` schedules the sweeps for holders that expired without a release.
local LOCKS = key_prefix .. 'locks'
local SWEEP_CHUNK_SIZE = 10

local function hold_of(text)
  local job, queue, member, expires_at = string.match(text, '^([^\31]*)\31([^\31]*)\31(.*)\31([^\31]*)$')
  local ends = tonumber(expires_at)
  if member ~= '' then
    ends = tonumber(call('ZSCORE', key_prefix .. 'reserved:' .. queue, member) or '') or 0
  end
  return {job = job, ends = ends, has_end = member == ''}
end

-- Returns the live holders, their number, the one that expires first, and when the hash can expire (nil if unknown).
-- Deletes expired holders.
local function holders(key)
  local found, count, first, last = {}, 0, nil, 0
  local all = call('HGETALL', key_prefix .. 'lock:' .. key)
  for i = 1, #all, 2 do
    local hold = hold_of(all[i + 1])
    hold.id = all[i]
    if hold.ends > now then
      found[all[i]], count = hold, count + 1
      if not first or hold.ends < first.ends then
        first = hold
      end
      last = last and hold.has_end and math.max(last, hold.ends) or nil
    else
      call('HDEL', key_prefix .. 'lock:' .. key, all[i])
    end
  end
  return found, count, first, last
end

local function sweep_after(key, seconds)
  call('ZADD', LOCKS, to_text(now + seconds), key)
end

local function expire_after(key, last)
  if last then
    call('PEXPIRE', key_prefix .. 'lock:' .. key, math.ceil((last - now) * 1000) + 60000)
  else
    call('PERSIST', key_prefix .. 'lock:' .. key)
  end
end

local function sweep_locks()
  for _, key in ipairs(call('ZRANGEBYSCORE', LOCKS, '-inf', NOW, 'LIMIT', 0, SWEEP_CHUNK_SIZE)) do
    local _, count = holders(key)
    if count > 0 then
      sweep_after(key, retry_after)
    else
      call('ZREM', LOCKS, key)
    end
  end
end
