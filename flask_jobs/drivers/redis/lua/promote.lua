-- Makes a delayed job due now.
--
-- Arguments: job id.
-- Returns 1 if the job was delayed, else 0.
-- uses: common job_fields notify
local id = next_argument()
local value = call('HGET', JOBS, id)
local queue = value and select(4, string.match(value, INTACT_JOB))
local due = queue and call('ZSCORE', key_prefix .. 'delayed:' .. queue, id)
if not due or tonumber(due) <= now then
  return 0
end
-- Remove the id first, so that the script can run even if the server is out of memory.
call('ZREM', key_prefix .. 'delayed:' .. queue, id)
call('ZADD', key_prefix .. 'delayed:' .. queue, NOW, id)
wake(queue, 1)
return 1
