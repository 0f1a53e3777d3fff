-- Stores jobs in their queues, atomically.
--
-- Arguments:
--   number of jobs, then for each group of jobs: queue, front flag, due time (empty for now), deadline, job name,
--     count, then id and rest of each stored job
-- Returns:
--   one result per job: 1 if it was stored, 0 if its id is known, or the id of the job that holds its unique key
-- uses: common trimming(history_segments history_filters trimming) history(history)
-- uses: ended_keys notify unique_keys(unique_keys) partitions(partitions) lines(lines) store_job enqueue store_many
local _, results = push_jobs()
write_queues()
return results
