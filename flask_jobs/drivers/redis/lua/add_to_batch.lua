-- Pushes a chunk of members into an existing batch.
--
-- Arguments:
--   batch id
--   push id, whether this is the last chunk
--   number of jobs, then for each group of jobs: queue, front flag, due time (empty for now), deadline, job name,
--     count, then id and rest of each stored job
-- Returns:
--   false if the batch is missing or has finished; else one result per member: 1 if it was stored, 0 if its id is
--     known, or the id of the job that holds its unique key
-- uses: common trimming(history_segments history_filters trimming) history(history)
-- uses: job_fields ended_keys ended_jobs notify
-- uses: workflows(failed_indexes unique_keys(unique_keys) partitions(partitions) lines(lines) store_job enqueue store_many workflows batch_members)
local batch = workflows().batch(next_argument())
if not batch or batch.finished ~= '' then
  return false
end
local results = workflows().add_members(batch, to_text(now + retry_after))
workflows().push_callbacks(batch, 'default')
workflows().finish()
return results
