-- Releases the unique key of a running job.
--
-- Arguments: queue, reserved member, job id.
-- Returns 1, or 0 if the reservation is stale.
-- uses: common job_fields unique_keys(unique_keys)
local queue, member, id = next_arguments(3)
if not call('ZSCORE', key_prefix .. 'reserved:' .. queue, member) then
  return 0
end
local _, tied = string.match(call('HGET', JOBS, id) or '', TIED_JOB)
local digest = tied and string.match(tied, TIES_PATTERN)
if digest and digest ~= '' then
  unique_keys().give_back(digest, id)
end
return 1
