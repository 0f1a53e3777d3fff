-- Finds partitions in which jobs wait behind a failed job.
--
-- Arguments: queue and partition number to continue after, how many partitions to examine.
-- Returns id, name, queue, time of failure and number of waiting jobs of each such job, followed by the queue and
-- number to continue after, unless the scan is complete.
-- uses: common job_fields
local from_queue, from_number, left = next_argument(), next_argument(), next_number()
local queues, stopped = call('SMEMBERS', key_prefix .. 'queues'), {}
table.sort(queues)

local function examine(queue, waiting, number)
  local id = string.match(call('HGET', key_prefix .. 'partitions', number) or '', '^([^\31]*)\31[^\31]')
  local record = id and call('HGET', key_prefix .. 'failed', id) or ''
  local failed_at, job = string.match(record, '^[^\31]*\31([^\31]*)\31[^\31]*\31[^\31]*\31(.*)$')
  if job then
    stopped[#stopped + 1] = {id, fields_of(job)[NAME] or '', queue, failed_at, call('ZCOUNT', waiting, number, number)}
  end
end

for _, queue in ipairs(queues) do
  local waiting, number = key_prefix .. 'waiting:' .. queue, queue == from_queue and from_number or '0'
  while queue >= from_queue do
    local score = call('ZRANGEBYSCORE', waiting, '(' .. number, '+inf', 'WITHSCORES', 'LIMIT', 0, 1)[2]
    if not score then
      break
    elseif left == 0 then
      return {stopped, queue, number}
    end
    number, left = string.format('%.0f', tonumber(score)), left - 1
    examine(queue, waiting, number)
  end
end
return {stopped}
