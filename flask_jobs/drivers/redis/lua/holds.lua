-- Reads the holders of locks.
--
-- Arguments: count, then the key of each lock.
-- Returns a list for each lock: the holder id, job and expiry of each slot.
-- uses: common full_server locks
allow_when_full()
local results = {}
for i = 1, next_number() do
  local held = {}
  for id, hold in pairs((holders(next_argument()))) do
    held[#held + 1] = id
    held[#held + 1] = hold.job
    held[#held + 1] = to_text(hold.ends)
  end
  results[i] = held
end
return results
