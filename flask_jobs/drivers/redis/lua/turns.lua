-- Reads rate limit bookings.
--
-- Arguments: number of jobs, number of jobs to skip.
-- Returns the number of jobs read, then the quota key, job id, expiry and limiter name of each unexpired booking.
-- uses: common rate_limit_bookings rate_limit_listing
local count = next_number()
local first = call('ZCOUNT', BOOKED_UNTIL, '-inf', NOW) + next_number()
local ids = count > 0 and call('ZRANGE', BOOKED_UNTIL, first, first + count - 1) or {}
local found = {#ids}
for _, id in ipairs(ids) do
  add_turns(found, id, call('HGET', BOOKINGS, id))
end
return found
