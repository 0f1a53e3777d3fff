-- Reads a note.
--
-- Arguments: kind, key.
-- Returns the current time, then the note's key and value if it exists and has not expired.
-- uses: common notes
local kind, key = next_arguments(2)
local note = call('HGET', NOTES .. kind, key)
return is_live(note) and {NOW, key, note} or {NOW}
