-- Acquires one slot of each lock in turn, and stops at the first lock that is taken.
--
-- Arguments: number of slots, seconds, then for each lock: key, holder id, job id, queue and reserved member of the
-- holder's job (both empty without one).
-- Returns the number of acquired locks. If one is taken, also the job whose slot expires first, when, and the holder id
-- of that slot.
-- uses: common full_server locks
local places, seconds, acquired = next_number(), next_number(), 0
allow_when_full()
sweep_locks()
while position < #ARGV do
  local key, holder, job, queue, member = next_arguments(5)
  local found, count, first = holders(key)
  if not found[holder] then
    if count >= places then
      return {acquired, first.job, to_text(first.ends), first.id}
    end
    call('HSET', key_prefix .. 'lock:' .. key, holder, table.concat({job, queue, member, to_text(now + seconds)}, SEP))
    sweep_after(key, member == '' and seconds or retry_after)
    local _, _, _, last = holders(key)
    expire_after(key, last)
  end
  acquired = acquired + 1
end
return {acquired}
