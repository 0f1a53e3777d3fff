-- Extends a holder's lock slot.
--
-- Arguments: key, holder id, seconds.
-- Returns 1, or 0 if the holder has lost its slot.
-- uses: common full_server locks
local key, holder, seconds = next_argument(), next_argument(), next_number()
local hold = holders(key)[holder]
if not hold then
  return 0
end
if hold.has_end then
  allow_when_full()
  call('HSET', key_prefix .. 'lock:' .. key, holder, table.concat({hold.job, '', '', to_text(now + seconds)}, SEP))
  sweep_after(key, seconds)
  local _, _, _, last = holders(key)
  expire_after(key, last)
end
return 1
