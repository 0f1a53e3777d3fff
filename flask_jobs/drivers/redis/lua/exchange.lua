-- Settles reserved jobs, then reserves due jobs.
--
-- Arguments:
--   number of groups, then for each group of acknowledged jobs: queue, receipt, outcome (empty for jobs without unique
--     key, chain and batch), limit of their line (0 if unknown), summary and entries for the history, count, job ids
--   number of other settlements, then for each: `release`, queue, receipt, job id, due time, new ties if the job
--     joins a line, four counters, history; or `fail`, queue, receipt, job id, error, four counters, history
--   token
--   max number of jobs, max total run time in seconds, run times by job name as JSON
--   count, queues
-- Returns:
--   the reply of settle.lua, and the reply of pop.lua
-- uses: common trimming(history_segments history_filters trimming) history(history)
-- uses: job_fields ended_keys ended_jobs notify
-- uses: workflows(failed_indexes rate_limit_bookings unique_keys(unique_keys) partitions(partitions) lines(lines) store_job enqueue workflows release_and_fail)
-- uses: acknowledge queue_state reserve
local settled = settle()
return {settled, pop()}
