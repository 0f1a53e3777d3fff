-- Closes a batch whose remaining members will never arrive, because the worker that was pushing them has died.
--
-- Arguments: batch id.
-- Returns 1 if the batch was waiting for such members, else 0.
-- uses: common trimming(history_segments history_filters trimming) history(history)
-- uses: job_fields ended_keys ended_jobs notify
-- uses: workflows(failed_indexes unique_keys(unique_keys) partitions(partitions) lines(lines) store_job enqueue workflows)
local batch = workflows().batch(next_argument())
if not batch or workflows().close_pushes(batch, now) == 0 then
  return 0
end
workflows().push_callbacks(batch, 'default')
workflows().finish()
return 1
