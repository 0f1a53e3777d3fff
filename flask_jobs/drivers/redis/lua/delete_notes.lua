-- Deletes notes.
--
-- Arguments: kind, count, keys.
-- Returns the number deleted.
-- uses: common notes
local kind, deleted = next_argument(), 0
for _ = 1, next_number() do
  deleted = deleted + delete_note(kind, next_argument())
end
return deleted
