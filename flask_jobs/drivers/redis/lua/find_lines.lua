-- Finds a queue's lines that have waiting jobs.
--
-- Arguments: queue, line number to continue after, how many lines to return at most.
-- Returns for each line: its number, the member of its next job, and the number of waiting jobs.
-- uses: common
local waiting, number, limit = key_prefix .. 'waiting:' .. next_argument(), next_argument(), next_number()
local found = {}
while #found < limit do
  local first = call('ZRANGEBYSCORE', waiting, '(' .. number, '+inf', 'WITHSCORES', 'LIMIT', 0, 1)
  if not first[1] or not is_line(first[2]) then
    break
  end
  number = string.format('%.0f', tonumber(first[2]))
  found[#found + 1] = {number, first[1], call('ZCOUNT', waiting, number, number)}
end
return found
