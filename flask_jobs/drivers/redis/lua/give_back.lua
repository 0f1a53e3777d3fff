-- Refunds all of the owner's reserved rate limit slots, and any other slots that were charged but not used.
--
-- Arguments: owner (job id, or empty), count, then for each start: key, slice, and the first slice that it may free.
-- Returns the number of bookings deleted.
-- uses: common full_server rate_limit_bookings
local owner = next_argument()
allow_when_full()
for _ = 1, next_number() do
  local key, number, reopens = next_arguments(3)
  return_start(key, number, reopens)
end
return give_back(owner)
