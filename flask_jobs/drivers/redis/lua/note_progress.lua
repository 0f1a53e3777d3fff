-- Stores the progress of a running job.
--
-- Arguments: queue, reserved member, job id, progress.
-- Returns 1, or 0 if the reservation is stale.
-- uses: common
local queue, member, id, progress = next_arguments(4)
if not call('ZSCORE', key_prefix .. 'reserved:' .. queue, member) then
  return 0
end
-- Deletes the old progress first, so that a full server allows the script and the job can continue.
call('HDEL', PROGRESS, id)
call('HSET', PROGRESS, id, progress)
return 1
