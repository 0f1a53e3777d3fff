-- Checks whether a job was cancelled or cleared, provided that its id is still remembered.
--
-- Arguments: job id.
-- Returns 1 or 0.
-- uses: common ended_keys ended_jobs
local id = next_argument()
local value = call('HGET', ended_key(id), ended_field(id))
if not value or struct.unpack('>I6', value, 5) <= now * 1000 then
  return 0
end
local mark = sub(value, 1, 4)
return (mark == mark_of('cancel', '') or mark == mark_of('clear', '')) and 1 or 0
