-- Reassigns a record to a different job, unless that job already has a record.
--
-- Arguments: old id, new id.
-- Returns nothing.
-- uses: common job_records
move_record(next_arguments(2))
