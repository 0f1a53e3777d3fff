-- Stores the progress of a running job.
--
-- Arguments: queue, reserved member, job id, progress.
-- Returns 1, or 0 if the reservation is stale.
-- uses: common
local queue, member, id, progress = next_arguments(4)
if not call('ZSCORE', key_prefix .. 'reserved:' .. queue, member) then
  return 0
end
-- Delete the old progress first, so that the job can continue even if the server is out of memory.
call('HDEL', PROGRESS, id)
call('HSET', PROGRESS, id, progress)
return 1
