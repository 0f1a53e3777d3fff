-- Finds the lines that have waiting jobs.
--
-- Arguments: queue and line number to continue after, how many lines to return at most.
-- Returns for each line: the member of its next job, the number of waiting jobs, its queue and its number.
-- uses: common
local from_queue, from_number, limit = next_argument(), next_argument(), next_number()
local queues, found = call('SMEMBERS', key_prefix .. 'queues'), {}
table.sort(queues)
for _, queue in ipairs(queues) do
  local waiting, number = key_prefix .. 'waiting:' .. queue, queue == from_queue and from_number or '0'
  while queue >= from_queue and #found < limit do
    local first = call('ZRANGEBYSCORE', waiting, '(' .. number, '+inf', 'WITHSCORES', 'LIMIT', 0, 1)
    if not first[1] or not is_line(first[2]) then
      break
    end
    number = string.format('%.0f', tonumber(first[2]))
    found[#found + 1] = {first[1], call('ZCOUNT', waiting, number, number), queue, number}
  end
end
return found
