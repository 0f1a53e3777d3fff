-- Finds the queues that hold a job or are paused, and removes the names of empty queues.
--
-- Arguments: count, queues.
-- Returns these queues. A paused queue may appear twice.
-- uses: common notify
local in_use = {}
for _ = 1, next_number() do
  local queue = next_argument()
  local jobs = call('EXISTS', key_prefix .. 'head:' .. queue, key_prefix .. 'ready:' .. queue,
    key_prefix .. 'delayed:' .. queue, key_prefix .. 'reserved:' .. queue, key_prefix .. 'waiting:' .. queue)
  if jobs > 0 then
    in_use[#in_use + 1] = queue
  else
    call('SREM', key_prefix .. 'queues', queue)
    call('HDEL', key_prefix .. 'turns', queue)
  end
end
for _, queue in ipairs(call('HKEYS', key_prefix .. 'paused')) do
  if paused_until(queue) then
    in_use[#in_use + 1] = queue
  end
end
return in_use
