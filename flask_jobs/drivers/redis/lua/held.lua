-- Reads reserved jobs.
--
-- Arguments: count, then queue and reserved member of each.
-- Returns the current time, then the member and stored job of each live reservation whose job is intact.
-- uses: common job_fields
local result = {NOW}
for _ = 1, next_number() do
  local queue, member = next_arguments(2)
  if call('ZSCORE', key_prefix .. 'reserved:' .. queue, member) then
    local value = call('HGET', JOBS, sub(member, string.find(member, SEP, 1, true) + 1))
    if is_intact(value, queue) then
      result[#result + 1], result[#result + 2] = member, value
    end
  end
end
return result
