-- Releases a holder's lock slot.
--
-- Arguments: key, holder id.
-- Returns 1 if the holder had a slot, else 0.
-- uses: common locks
local key, holder = next_arguments(2)
local gone = call('HDEL', key_prefix .. 'lock:' .. key, holder)
if call('EXISTS', key_prefix .. 'lock:' .. key) == 0 then
  call('ZREM', LOCKS, key)
end
return gone
