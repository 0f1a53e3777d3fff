-- Passes a lock slot to another holder.
--
-- Arguments: key, old holder id, new holder id, its job id, queue and reserved member of that job (both empty without
-- one), seconds.
-- Returns 1 if the new holder has the slot, else 0.
-- uses: common full_server locks
local key, old, holder, job, queue, member = next_arguments(6)
local seconds = next_number()
allow_when_full()
local found = holders(key)
if not found[old] then
  return found[holder] and 1 or 0
end
call('HDEL', key_prefix .. 'lock:' .. key, old)
call('HSET', key_prefix .. 'lock:' .. key, holder, table.concat({job, queue, member, to_text(now + seconds)}, SEP))
sweep_after(key, member == '' and seconds or retry_after)
local _, _, _, last = holders(key)
expire_after(key, last)
return 1
