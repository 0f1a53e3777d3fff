-- Reads several error counters.
--
-- Arguments: count, keys.
-- Returns their values. An expired counter is 0.
-- uses: common
local counts = {}
for index = 1, next_number() do
  local count, ends = unpack(call('HMGET', key_prefix .. 'tally:' .. next_argument(), 'count', 'until'))
  counts[index] = tonumber(ends or '0') > now and tonumber(count) or 0
end
return counts
