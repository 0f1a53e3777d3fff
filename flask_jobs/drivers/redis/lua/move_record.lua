-- Reassigns a record to another job, unless that job has one.
--
-- Arguments: old id, new id.
-- Returns nothing.
-- uses: common job_records
move_record(next_arguments(2))
