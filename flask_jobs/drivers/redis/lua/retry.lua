-- Requeues failed jobs under new ids. Stops after MAX_BYTES of job data, to keep each call short.
--
-- Arguments: the first job's delay and the interval between jobs in seconds (both empty: all are due now); a new body,
-- or '' to keep the old one; count, then the old and new id of each job.
-- Returns the indexes of the retried jobs; then the index of each job whose unique key is held, with the job that
-- holds it.
-- uses: common trimming(history_segments history_filters trimming) history(history)
-- uses: job_fields ended_keys ended_jobs notify failed_indexes failed_causes failed_records unique_keys(unique_keys)
-- uses: partitions(partitions) job_records
local MAX_BYTES = 8000000
local delay, every, new_body = next_number(), next_number(), next_argument()
local done, held, bytes, woken = {}, {}, 0, {}

-- Transfers the unique key and the chain link to the new job.
local function transfer_ties(id, digest, bound, chain, link, callback)
  if digest ~= '' then
    unique_keys().take(digest, bound, id)
  end
  local key = key_prefix .. 'chain:' .. chain
  if callback == '' and chain ~= '' and redis.pcall('HGET', key, 'link') == link then
    call('HSET', key, 'job', id)
  end
end

local function reset(fields, old, due)
  add_history_entry(fields, 'retried', fields[ATTEMPTS], 'repeats ' .. old, due and to_text(due))
  if fields[DEADLINE] ~= '' then
    fields[DEADLINE] = to_text(now + fields[DEADLINE] - fields[PUSHED])
  end
  for counter = 1, 4 do
    fields[counter] = '0'
  end
  fields[PUSHED], fields[ORIGIN] = NOW, old
  if new_body ~= '' then
    fields[#fields] = new_body
  end
end

-- Retries the job and returns nil, or returns the job that holds its unique key.
local function retry(old, new, fields)
  local digest, bound, chain, link, _, callback = string.match(fields[TIES], TIES_PATTERN)
  local holder = digest and digest ~= '' and unique_keys().holder(digest)
  if holder then
    return holder
  end
  delete_failed(old, fields)
  history().record_job(old, 'retried', value_of(fields), new)
  move_record(old, new)
  local due = delay and now + delay + every * #done
  reset(fields, old, due)
  local value, queue = value_of(fields), fields[QUEUE]
  call('HSET', JOBS, new, value)
  history().index(history().entry(new, value))
  local partition, stops = string.match(fields[TIES], PARTITION_PATTERN)
  if partition and not is_line(partition) and not partitions().replace_head(partition, old, new) then
    partitions().join(new, queue, partition, stops, due)
  elseif due then
    call('ZADD', key_prefix .. 'delayed:' .. queue, to_text(due), new)
  else
    call('RPUSH', key_prefix .. 'ready:' .. queue, new)
  end
  call('SADD', key_prefix .. 'queues', queue)
  bytes, woken[queue] = bytes + #value, (woken[queue] or 0) + 1
  if digest then
    transfer_ties(new, digest, bound, chain, link, callback)
  end
end

for i = 1, next_number() do
  local old, new = next_arguments(2)
  local fields = bytes < MAX_BYTES and failed_fields(old)
  if fields then
    local holder = retry(old, new, fields)
    if holder then
      held[#held + 1] = i - 1
      held[#held + 1] = holder
    else
      done[#done + 1] = i - 1
    end
  end
end
for queue, jobs in pairs(woken) do
  wake(queue, jobs)
end
return {done, held}
