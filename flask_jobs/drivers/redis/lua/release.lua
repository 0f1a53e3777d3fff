-- Releases lock slots.
--
-- Arguments: for each slot: key, holder id.
-- Returns how many of the holders had a slot.
-- uses: common locks
local gone = 0
while position < #ARGV do
  local key, holder = next_arguments(2)
  gone = gone + call('HDEL', key_prefix .. 'lock:' .. key, holder)
  if call('EXISTS', key_prefix .. 'lock:' .. key) == 0 then
    call('ZREM', LOCKS, key)
  end
end
return gone
