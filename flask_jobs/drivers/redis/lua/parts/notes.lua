-- Notes: for each kind, a hash of notes by key and a sorted set of keys by timestamp. Another sorted set has the expiry
-- times of all notes.
local NOTES, NOTES_AT, NOTES_UNTIL = key_prefix .. 'notes:', key_prefix .. 'notes_at:', key_prefix .. 'notes_until'

-- Returns whether there was such a note.
local function delete_note(kind, key)
  call('ZREM', NOTES_UNTIL, kind .. SEP .. key)
  call('ZREM', NOTES_AT .. kind, key)
  return call('HDEL', NOTES .. kind, key)
end

-- Returns whether the note exists and has not expired.
local function is_live(note)
  return note and tonumber(string.match(note, '^[^\31]*\31([^\31]*)')) > now
end

local function write_note(kind, key, at, seconds, text)
  local expires_at = to_text(at + seconds)
  call('HSET', NOTES .. kind, key, table.concat({to_text(at), expires_at, text}, SEP))
  call('ZADD', NOTES_AT .. kind, to_text(at), key)
  call('ZADD', NOTES_UNTIL, expires_at, kind .. SEP .. key)
end
