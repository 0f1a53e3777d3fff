-- Reads the record of a job.
--
-- Arguments: the job's current or original id.
-- Returns the record, or an empty list.
-- uses: common job_records
return find_record(next_argument()) or {}
