-- Only the head job of each partition is in its queue. The hash `partitions` maps a partition number to that job,
-- whether its failure blocks the partition, and the queue. The other jobs wait in the sorted set `waiting:QUEUE`,
-- ordered by partition number and then by arrival. A waiting job's due time, if any, is in `not_before:ID`, which
-- expires at that time.
local FIRST_JOBS, partitions = key_prefix .. 'partitions', {}

local function has_first(number)
  local id, stops = string.match(call('HGET', FIRST_JOBS, number) or '', '^([^\31]*)\31([^\31]*)\31')
  return id and (call('HEXISTS', JOBS, id) == 1 or stops ~= '' and call('HEXISTS', key_prefix .. 'failed', id) == 1)
end

-- Enqueues the partition's next job if its head job has been removed.
function partitions.advance(number, queue)
  if has_first(number) then
    return
  end
  local waiting = key_prefix .. 'waiting:' .. queue
  local member = call('ZRANGEBYSCORE', waiting, number, number, 'LIMIT', 0, 1)[1]
  if not member then
    call('HDEL', FIRST_JOBS, number)
    return
  end
  local id, stops = sub(member, 18), sub(member, 17, 17) == '1' and '1' or ''
  local not_before = tonumber(call('GET', key_prefix .. 'not_before:' .. id) or 0)
  call('ZREM', waiting, member)
  call('HSET', FIRST_JOBS, number, table.concat({id, stops, queue}, SEP))
  call('ZADD', key_prefix .. 'delayed:' .. queue, to_text(math.max(now, not_before)), id)
  wake(queue, 1)
end

-- Appends a stored job to its partition. It is enqueued immediately if the partition is empty.
function partitions.join(id, queue, number, stops, due)
  if due and due > now then
    call('SET', key_prefix .. 'not_before:' .. id, to_text(due), 'PX', string.format('%.0f', math.ceil((due - now) * 1000)))
  end
  local sequence = string.format('%016.0f', call('INCR', FIRST_JOBS .. ':last'))
  call('SADD', key_prefix .. 'queues', queue)
  call('ZADD', key_prefix .. 'waiting:' .. queue, number, sequence .. (stops == '' and '0' or '1') .. id)
  partitions.advance(number, queue)
end

-- Makes the retried job `new` the head if the failed job `old` is the head. Returns whether it was replaced.
function partitions.replace_head(number, old, new)
  local id, rest = string.match(call('HGET', FIRST_JOBS, number) or '', '^([^\31]*)(.*)$')
  if id == old then
    call('HSET', FIRST_JOBS, number, new .. rest)
  end
  return id == old
end
