-- Stores one job in its queue. A fast path for the most common push, without the code for several jobs.
--
-- Arguments: job id, queue, front flag, due time (empty for now), deadline, job name, rest of the stored job.
-- Returns the result of `store_job`.
-- uses: common trimming(history_segments history_filters trimming) history(history)
-- uses: ended_keys notify unique_keys(unique_keys) partitions(partitions) lines(lines) store_job
local id, queue, front, due, deadline, name, rest = next_arguments(7)
local result = store_job(id, queue, deadline, name, rest)
if result ~= 1 then
  return result
end
local partition, stops = partition_in(rest)
if partition and is_line(partition) then
  local is_head = lines().push(id, queue, partition, rest)
  lines().advance()
  if not is_head then
    return result
  end
elseif partition then
  partitions().join(id, queue, partition, stops)
  return result
end
call('SADD', key_prefix .. 'queues', queue)
if due ~= '' then
  local at = parse_time(due)
  call('ZADD', key_prefix .. 'delayed:' .. queue, to_text(at), id)
  wake_for_due(queue, at)
elseif front ~= '' then
  call('LPUSH', key_prefix .. 'head:' .. queue, id)
  wake(queue, 1)
else
  call('RPUSH', key_prefix .. 'ready:' .. queue, id)
  wake(queue, 1)
end
return result
