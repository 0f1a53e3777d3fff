-- Remembering finished jobs.
local function mark_of(kind, receipt)
  return struct.pack('>I4', tonumber(sub(redis.sha1hex(kind .. receipt), 1, 8), 16))
end

-- A worker may repeat a settlement for as long as its lease lasts.
local function expire_ended(key)
  call('EXPIRE', key, math.ceil(math.max(remember_ids, retry_after, 1)))
end

local function remember_ended(ids, mark)
  local value = mark .. struct.pack('>I6', remember_ids > 0 and (now + remember_ids) * 1000 or 0)
  local open_key, entries
  for _, id in ipairs(ids) do
    local key = ended_key(id)
    if key ~= open_key then
      if open_key then
        call('HSET', open_key, unpack(entries))
        expire_ended(open_key)
      end
      open_key, entries = key, {}
    end
    entries[#entries + 1] = ended_field(id)
    entries[#entries + 1] = value
  end
  if open_key then
    call('HSET', open_key, unpack(entries))
    expire_ended(open_key)
  end
end

local function was_applied(id, mark)
  local key = ended_key(id)
  local field = ended_field(id)
  local value = call('HGET', key, field)
  if value and sub(value, 1, 4) == mark then
    return true
  end
  return call('HEXISTS', key, field .. mark) == 1
end
