-- Stores a batch with one chunk of its members. Stores nothing if the batch already has all its members.
--
-- Arguments:
--   batch id, name, whether failures are allowed
--   planned pushes of the callbacks `then`, `catch` and `finally` (empty for none)
--   push id, whether this is the last chunk
--   number of jobs, then for each group of jobs: queue, front flag, due time (empty for now), deadline, job name,
--     count, then id and rest of each stored job
-- Returns:
--   one result per member: 1 if it was stored, 0 if its id is known, or the id of the job that holds its unique key
-- uses: common trimming(history_segments history_filters trimming) history(history)
-- uses: job_fields ended_keys ended_jobs notify
-- uses: workflows(failed_indexes unique_keys(unique_keys) partitions(partitions) lines(lines) store_job enqueue store_many workflows batch_members)
local id, name, allow = next_arguments(3)
local callbacks = {['then'] = next_argument(), catch = next_argument(), finally = next_argument()}
local batch = workflows().batch(id)
if batch and batch.open == 0 then
  return workflows().discard_members()
end
local is_new = not batch
batch = batch or workflows().new_batch(id, allow)
local results = workflows().add_members(batch, '')
if is_new then
  call('HSET', batch.key, 'name', name, 'created', NOW)
  for role, planned in pairs(callbacks) do
    if planned ~= '' then
      call('HSET', batch.key, role, planned)
      history().index_planned(planned)
    end
  end
  call('ZADD', key_prefix .. 'batches', 0, id)
end
workflows().push_callbacks(batch, 'default')
workflows().finish()
return results
