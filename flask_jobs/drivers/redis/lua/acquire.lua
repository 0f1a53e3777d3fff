-- Acquires one slot of a lock.
--
-- Arguments: key, holder id, job id, queue and reserved member of the holder's job (both empty without one), number of
-- slots, seconds.
-- Returns an empty list on success, else the job whose slot expires first, when, and the holder id of that slot.
-- uses: common full_server locks
local key, holder, job, queue, member = next_arguments(5)
local places, seconds = next_number(), next_number()
allow_when_full()
sweep_locks()
local found, count, first = holders(key)
if found[holder] then
  return {}
end
if count >= places then
  return {first.job, to_text(first.ends), first.id}
end
call('HSET', key_prefix .. 'lock:' .. key, holder, table.concat({job, queue, member, to_text(now + seconds)}, SEP))
sweep_after(key, member == '' and seconds or retry_after)
local _, _, _, last = holders(key)
expire_after(key, last)
return {}
