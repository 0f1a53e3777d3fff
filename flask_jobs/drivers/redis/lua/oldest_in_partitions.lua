-- Finds the job of a queue that was the first to join a partition in which it still waits.
--
-- Arguments: queue, the number after which those of partitions begin, how many partitions to examine.
-- Returns the job's member, or an empty string.
-- uses: common
local waiting, number, limit = key_prefix .. 'waiting:' .. next_argument(), next_argument(), next_number()
local oldest = ''
for _ = 1, limit do
  local first = call('ZRANGEBYSCORE', waiting, '(' .. number, '+inf', 'WITHSCORES', 'LIMIT', 0, 1)
  if not first[1] then
    break
  end
  number = string.format('%.0f', tonumber(first[2]))
  if oldest == '' or first[1] < oldest then
    oldest = first[1]
  end
end
return oldest
