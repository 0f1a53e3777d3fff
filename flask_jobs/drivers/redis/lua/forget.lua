-- Deletes failed jobs. Stops after MAX_BYTES of job data, to keep each call short.
--
-- Arguments: whether to discard the `then` callback of each member's batch (empty for no), the id of the job that
-- replaces them (empty for none), count, job ids.
-- Returns the number of deleted jobs.
-- uses: common trimming(history_segments history_filters trimming) history(history)
-- uses: job_fields ended_keys ended_jobs notify failed_indexes failed_causes failed_records
-- uses: workflows(unique_keys(unique_keys) partitions(partitions) lines(lines) store_job enqueue workflows)
local MAX_BYTES = 8000000
local is_flushed = next_argument() ~= ''
local replacement = next_argument()
local forgotten, bytes = 0, 0
for _ = 1, next_number() do
  local id = next_argument()
  local fields = bytes < MAX_BYTES and failed_fields(id)
  if fields then
    delete_failed(id, fields)
    history().record_job(id, replacement == '' and 'forgotten' or 'retried', value_of(fields), replacement)
    if fields[TIES] ~= '' then
      local _, _, _, _, batch, callback = string.match(fields[TIES], TIES_PATTERN)
      if is_flushed and callback == '' and batch ~= '' and workflows().batch(batch) then
        call('HDEL', workflows().batch(batch).key, 'then')
      end
      workflows().job_ended(id, fields[QUEUE], fields[ORIGIN], fields[TIES], 'forgotten')
    end
    forgotten, bytes = forgotten + 1, bytes + #fields[#fields]
  end
end
workflows().finish()
return forgotten
