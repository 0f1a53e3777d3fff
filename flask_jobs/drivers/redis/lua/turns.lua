-- Reads rate limit bookings.
--
-- Arguments: number of jobs.
-- Returns the quota key, job id and expiry of each unexpired booking.
-- uses: common rate_limit_bookings
local found = {}
for _, id in ipairs(call('ZRANGEBYSCORE', BOOKED_UNTIL, NOW, '+inf', 'LIMIT', 0, next_number())) do
  for line in string.gmatch(call('HGET', BOOKINGS, id) or '', '[^\30]+') do
    local key, expires_at = string.match(line, '^.-\31(.-)\31.-\31.-\31(.-)$')
    if tonumber(expires_at) > now then
      found[#found + 1] = key
      found[#found + 1] = id
      found[#found + 1] = expires_at
    end
  end
end
return found
