-- Writes notes, and deletes some that have expired or exceed the maximum count.
--
-- Arguments: how many notes of each kind to keep, count, then for each note: kind, key, timestamp, lifetime in seconds,
-- text.
-- Returns the current time.
-- uses: common full_server notes
local SWEEP_CHUNK_SIZE = 20
local keep, count, kinds = next_number(), next_number(), {}
allow_when_full()
for _ = 1, count do
  local kind, key, at, seconds, text = next_arguments(5)
  write_note(kind, key, parse_time(at), tonumber(seconds), text)
  kinds[kind] = true
end
for _, name in ipairs(call('ZRANGEBYSCORE', NOTES_UNTIL, '-inf', NOW, 'LIMIT', 0, 2 * count + SWEEP_CHUNK_SIZE)) do
  delete_note(string.match(name, '^(.-)\31(.*)$'))
end
for kind in pairs(kinds) do
  local surplus = math.min(call('ZCARD', NOTES_AT .. kind) - keep, 2 * count + SWEEP_CHUNK_SIZE)
  for _, key in ipairs(surplus > 0 and call('ZRANGE', NOTES_AT .. kind, 0, surplus - 1) or {}) do
    delete_note(kind, key)
  end
end
return NOW
