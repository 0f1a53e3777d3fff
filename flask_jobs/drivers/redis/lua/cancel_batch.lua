-- Cancels a batch: its remaining members are skipped, and it waits for no further chunks of members.
--
-- Arguments: batch id.
-- Returns 1 if the batch was cancelled, 0 if it is missing, already cancelled or finished.
-- uses: common job_fields ended_keys ended_jobs notify
-- uses: workflows(failed_indexes unique_keys(unique_keys) partitions(partitions) store_job enqueue workflows)
local batch = workflows().batch(next_argument())
if not batch or batch.cancelled ~= '' or batch.finished ~= '' then
  return 0
end
-- Deletes a field first, so that a full server allows the script.
call('HDEL', batch.key, 'cancelled')
workflows().close_pushes(batch, math.huge)
batch.cancelled = NOW
workflows().push_callbacks(batch, 'default')
workflows().finish()
return 1
