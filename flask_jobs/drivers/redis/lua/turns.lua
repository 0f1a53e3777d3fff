-- Reads rate limit bookings.
--
-- Arguments: number of jobs, number of jobs to skip.
-- Returns the number of jobs read, then the quota key, job id, expiry and limiter name of each unexpired booking.
-- uses: common rate_limit_bookings
local count = next_number()
local first = call('ZCOUNT', BOOKED_UNTIL, '-inf', NOW) + next_number()
local ids = count > 0 and call('ZRANGE', BOOKED_UNTIL, first, first + count - 1) or {}
local found = {#ids}
for _, id in ipairs(ids) do
  for line in string.gmatch(call('HGET', BOOKINGS, id) or '', '[^\30]+') do
    local name, key, expires_at = string.match(line, '^(.-)\31(.-)\31.-\31.-\31(.-)$')
    if tonumber(expires_at) > now then
      found[#found + 1] = key
      found[#found + 1] = id
      found[#found + 1] = expires_at
      found[#found + 1] = name
    end
  end
end
return found
