-- Reads the next chunk of rate limit bookings.
--
-- Arguments: cursor, number of jobs.
-- Returns the next cursor, then the quota key, job id, expiry and limiter name of each unexpired booking.
-- uses: common rate_limit_bookings rate_limit_listing
local cursor, entries = unpack(call('HSCAN', BOOKINGS, next_argument(), 'COUNT', next_argument()))
local found = {cursor}
for i = 1, #entries, 2 do
  add_turns(found, entries[i], entries[i + 1])
end
return found
