-- Cancels a batch, so that it skips its remaining members and stops waiting for further chunks.
--
-- Arguments: batch id.
-- Returns 1 if the batch was cancelled, 0 if it is missing, already cancelled or finished.
-- uses: common trimming(history_segments history_filters trimming) history(history)
-- uses: job_fields ended_keys ended_jobs notify
-- uses: workflows(failed_indexes unique_keys(unique_keys) partitions(partitions) lines(lines) store_job enqueue workflows)
local batch = workflows().batch(next_argument())
if not batch or batch.cancelled ~= '' or batch.finished ~= '' then
  return 0
end
-- Delete a field first, so that the script can run even if the server is out of memory.
call('HDEL', batch.key, 'cancelled')
workflows().close_pushes(batch, math.huge)
batch.cancelled = NOW
workflows().push_callbacks(batch, 'default')
workflows().finish()
return 1
