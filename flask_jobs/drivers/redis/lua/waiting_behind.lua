-- Counts the jobs waiting behind a partition's head job.
--
-- Arguments: job id, queue, number of the partition.
-- Returns the count, or 0 if the job is not the head.
-- uses: common job_fields partition_places
local id, queue, number = next_arguments(3)
return first_in_partition(number) == id and call('ZCOUNT', key_prefix .. 'waiting:' .. queue, number, number) or 0
