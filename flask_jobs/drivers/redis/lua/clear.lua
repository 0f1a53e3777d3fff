-- Deletes a queue's waiting jobs, and jobs whose leases have expired. Stops after MAX_BYTES of job data, to keep each
-- call short.
--
-- Arguments: queue, limit.
-- Returns the number of deleted jobs.
-- uses: common trimming(history_segments history_filters trimming) history(history)
-- uses: job_fields ended_keys ended_jobs notify
-- uses: workflows(failed_indexes unique_keys(unique_keys) partitions(partitions) lines(lines) store_job enqueue workflows)
-- uses: rate_limit_bookings
local MAX_BYTES, CHUNK_SIZE = 8000000, 100
local queue, limit = next_argument(), next_number()
local cleared, bytes = 0, 0

local function expired_ids(amount)
  local ids, reserved = {}, key_prefix .. 'reserved:' .. queue
  for i, member in ipairs(call('ZRANGEBYSCORE', reserved, '-inf', NOW, 'LIMIT', 0, amount)) do
    call('ZREM', reserved, member)
    ids[i] = sub(member, string.find(member, SEP, 1, true) + 1)
  end
  if #ids > 0 then
    delete_progress(ids)
  end
  return ids
end

-- Removes the next waiting ids from their list. Jobs waiting in partitions go first, so that deleting a partition's
-- head does not promote one of them.
local function next_ids(amount)
  local in_partitions = call('ZPOPMIN', key_prefix .. 'waiting:' .. queue, amount)
  if #in_partitions > 0 then
    local ids = {}
    for i = 1, #in_partitions, 2 do
      ids[#ids + 1] = sub(in_partitions[i], 18)
    end
    return ids
  end
  for _, kind in ipairs({'head:', 'ready:'}) do
    local ids = call('LPOP', key_prefix .. kind .. queue, amount)
    if ids and #ids > 0 then
      return ids
    end
  end
  local ids, delayed = {}, call('ZPOPMIN', key_prefix .. 'delayed:' .. queue, amount)
  for i = 1, #delayed, 2 do
    ids[#ids + 1] = delayed[i]
  end
  return #ids > 0 and ids or expired_ids(amount)
end

local function remove_jobs(ids)
  local values = call('HMGET', JOBS, unpack(ids))
  -- Record the jobs first, or the trimming would take their index entries for ones that were left behind.
  for i, id in ipairs(ids) do
    history().record_job(id, 'cancelled', values[i])
  end
  call('HDEL', JOBS, unpack(ids))
  if call('EXISTS', BOOKINGS) == 1 then
    for _, id in ipairs(ids) do
      give_back(id)
    end
  end
  remember_ended(ids, mark_of('clear', ''))
  for i, id in ipairs(ids) do
    workflows().job_removed(id, queue, values[i])
    bytes = bytes + #(values[i] or '')
  end
end

local is_empty = false
while not is_empty and cleared < limit and bytes < MAX_BYTES do
  local ids = next_ids(math.min(CHUNK_SIZE, limit - cleared))
  is_empty = #ids == 0
  if not is_empty then
    remove_jobs(ids)
    cleared = cleared + #ids
  end
end
if is_empty then
  call('DEL', key_prefix .. 'notify:' .. queue)
end
-- This must be last, because a callback may be pushed to this queue.
workflows().finish()
return cleared
