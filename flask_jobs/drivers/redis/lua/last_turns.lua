-- Reads the rate limit bookings that expire last.
--
-- Arguments: number of jobs.
-- Returns the quota key, job id, expiry and limiter name of each unexpired booking.
-- uses: common rate_limit_bookings rate_limit_listing
local found = {}
for _, id in ipairs(call('ZRANGE', BOOKED_UNTIL, -next_number(), -1)) do
  add_turns(found, id, call('HGET', BOOKINGS, id))
end
return found
