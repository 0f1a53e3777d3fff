-- Workflows: what happens when a job with a unique key, chain or batch finishes, including follow-up jobs.
--
-- A chain is a hash: number of links, current link and its job, and the planned pushes of the later links (by
-- number) and of `catch`. A batch is a hash: its counts, and the planned pushes of its callbacks (by role). `open`
-- counts the pushes of members that are in progress. A planned push is deleted by the script that executes it.
local COUNTS = {'total', 'pending', 'done', 'failed', 'skipped', 'callbacks', 'open'}
local STATES = {'allow', 'cancelled', 'finished'}
local COUNTED_AS = {done = 'done', failed = 'failed', skipped = 'skipped', removed = 'skipped', forgotten = 'skipped'}
local workflows, batches, followed = {}, {}, {}

local function origin_and_ties(value)
  local origin, tied = string.match(value or '', TIED_JOB)
  if tied and string.find(tied, TIES_PATTERN) then
    return origin, tied
  end
end

-- Only eviction or another program can delete the data of a stored job. Its id is kept as a failed job.
local GONE = '["flask_jobs.errors.MalformedEnvelope", "The data of this job is missing on the server: it was ' ..
  'evicted, or another program has deleted it. The job had not ended.", "", []]'

-- Damaged data is kept unchanged as the body of a failed job.
local DAMAGED = '["flask_jobs.errors.MalformedEnvelope", "The data of this job cannot be read: another program has ' ..
  'changed it on the server.", "", []]'

local function store_damaged(id, queue, value)
  local _, tied = origin_and_ties(value)
  local fields = {'0', '0', '0', '0', 'unknown', queue, NOW, '', '', tied or '', '', value or ''}
  store_failed(id, fields, value and DAMAGED or GONE)
  call('HDEL', JOBS, id)
end

local function is_time(text)
  return text == '' or tonumber((string.gsub(text, '^%+', '', 1)))
end

-- Executes a planned push, and returns its id and result. If it is damaged or missing, stores a failed job instead and
-- returns nil.
local function push_planned(planned, owner, queue)
  local push = {string.match(planned or '', PLANNED)}
  if not (push[1] and is_time(push[4]) and is_time(push[5])) then
    store_damaged(owner, queue, planned)
    return nil
  end
  local result, value = push_job(unpack(push))
  if value then
    for _, part in ipairs({push[1], value, result == 1 and '' or result}) do
      followed[#followed + 1] = part
    end
  end
  if type(result) == 'string' then
    history().record_job(push[1], 'skipped', value)
  end
  return push[1], result
end

local function advance_chain(chain, link, queue, ending)
  local key = key_prefix .. 'chain:' .. chain
  local state = redis.pcall('HMGET', key, 'link', 'total')
  if state[1] ~= link then
    return
  end
  if ending == 'failed' then
    local catch = call('HGET', key, 'catch')
    if catch then
      call('HDEL', key, 'catch')
      push_planned(catch, chain, queue)
    end
  elseif ending == 'removed' or ending == 'forgotten' then
    call('DEL', key)
  elseif link == state[2] then
    history().record_planned(call('HGET', key, 'catch'), 'skipped')
    call('DEL', key)
  else
    local following = to_text(link + 1)
    local id, result = push_planned(call('HGET', key, following), chain, queue)
    if id and type(result) == 'number' then
      call('HDEL', key, following)
      call('HSET', key, 'link', following, 'job', id)
    else
      call('DEL', key)
    end
  end
end

-- Returns whether a batch can be pruned. A failed member can be retried until it is forgotten, which would change the
-- counts.
local function is_prunable(batch)
  return batch.finished ~= '' and batch.callbacks == 0 and batch.failed <= 0
end

local function load_batch(id)
  local batch = {id = id, key = key_prefix .. 'batch:' .. id, ran = {}}
  local counts = redis.pcall('HMGET', batch.key, unpack(COUNTS))
  for i, name in ipairs(COUNTS) do
    batch[name] = tonumber(counts[i] or '')
    if not batch[name] then
      return nil
    end
  end
  for i, state in ipairs(call('HMGET', batch.key, unpack(STATES))) do
    batch[STATES[i]] = state or ''
  end
  batch.was_prunable = is_prunable(batch)
  return batch
end

-- Returns the batch, or nil. `finish` saves any changes to it.
function workflows.batch(id)
  if batches[id] == nil then
    batches[id] = load_batch(id) or false
  end
  return batches[id] or nil
end

function workflows.new_batch(id, allow)
  local batch = {id = id, key = key_prefix .. 'batch:' .. id, ran = {}, allow = allow, cancelled = '', finished = ''}
  for _, name in ipairs(COUNTS) do
    batch[name] = 0
  end
  batches[id] = batch
  return batch
end

local function save(batch)
  local entries = {}
  for _, names in ipairs({COUNTS, STATES}) do
    for _, name in ipairs(names) do
      entries[#entries + 1] = name
      entries[#entries + 1] = batch[name]
    end
  end
  call('HSET', batch.key, unpack(entries))
  local is_prunable_now = is_prunable(batch)
  if is_prunable_now and not batch.was_prunable then
    call('ZADD', key_prefix .. 'batches:over', batch.finished, batch.id)
  elseif batch.was_prunable and not is_prunable_now then
    call('ZREM', key_prefix .. 'batches:over', batch.id)
  end
end

local function push_callback(batch, role, queue)
  if batch.ran[role] then
    return
  end
  batch.ran[role] = true
  local planned = call('HGET', batch.key, role)
  if planned then
    call('HDEL', batch.key, role)
    local _, result = push_planned(planned, batch.id, queue)
    if result == 1 then
      batch.callbacks = batch.callbacks + 1
    elseif result ~= 0 then
      call('HINCRBY', batch.key, 'dropped', 1)
    end
  end
end

-- Closes member pushes whose deadline is at or before `before`, because their worker has died. Pass math.huge to close
-- all of them. Returns the number closed.
function workflows.close_pushes(batch, before)
  local closed = 0
  if batch.open > 0 then
    for _, field in ipairs(call('HKEYS', batch.key)) do
      if sub(field, 1, #OPENED_BY) == OPENED_BY then
        local expires_at = tonumber(call('HGET', batch.key, field))
        if before == math.huge or (expires_at and expires_at <= before) then
          closed = closed + call('HDEL', batch.key, field)
        end
      end
    end
    batch.open = before == math.huge and 0 or batch.open - closed
  end
  return closed
end

-- Pushes the callbacks that are due in the batch's current state. Each callback is pushed only once.
function workflows.push_callbacks(batch, queue)
  workflows.close_pushes(batch, now)
  if batch.failed > 0 then
    push_callback(batch, 'catch', queue)
  end
  if batch.open == 0 and batch.pending <= 0 then
    if batch.failed <= 0 and batch.cancelled == '' then
      push_callback(batch, 'then', queue)
    end
    push_callback(batch, 'finally', queue)
    if batch.finished == '' then
      batch.finished = NOW
    end
  end
end

-- `again` means the member was already counted as failed.
local function count_member(batch, ending, again)
  if again and ending == 'failed' then
    return
  end
  local from, to = again and 'failed' or 'pending', COUNTED_AS[ending]
  batch[from] = batch[from] - 1
  batch[to] = batch[to] + 1
  if ending == 'failed' and batch.allow == '' and batch.cancelled == '' then
    batch.cancelled = NOW
  end
end

local function update_batch(batch, id, queue, is_callback, ending, again)
  -- A finished job adds no more members.
  local closed = batch.open > 0 and call('HDEL', batch.key, OPENED_BY .. id) or 0
  batch.open = batch.open - closed
  if not is_callback then
    count_member(batch, ending, again)
  elseif ending ~= 'failed' then
    -- A failed callback may be retried, and must still find its batch.
    batch.callbacks = math.max(0, batch.callbacks - 1)
    if ending == 'removed' or ending == 'forgotten' then
      call('HINCRBY', batch.key, 'dropped', 1)
    end
  end
  if not is_callback or closed > 0 then
    workflows.push_callbacks(batch, queue)
  end
end

-- Updates a finished job's key, chain, batch and partition. `ending` is done, skipped, failed, removed, or forgotten
-- (after a failure). `line_limit` is the current limit of the job's line, if known.
function workflows.job_ended(id, queue, origin, tied, ending, line_limit)
  local digest, _, chain, link, batch, callback = string.match(tied, TIES_PATTERN)
  if not digest then
    return
  end
  if digest ~= '' then
    unique_keys().give_back(digest, id)
  end
  if chain ~= '' and callback == '' then
    advance_chain(chain, link, queue, ending)
  end
  local batch_state = batch ~= '' and workflows.batch(batch)
  if batch_state then
    update_batch(batch_state, id, queue, callback ~= '', ending, origin ~= '' or ending == 'forgotten')
  end
  local partition = string.match(tied, PARTITION_PATTERN)
  if partition and is_line(partition) then
    lines().touch(partition, queue, line_limit)
  elseif partition then
    partitions().advance(partition, queue)
  end
end

local function report_end(id, queue, value, ending, line_limit)
  local origin, tied = origin_and_ties(value)
  if tied then
    workflows.job_ended(id, queue, origin, tied, ending, line_limit)
  end
end

-- Reports that a waiting job was deleted.
function workflows.job_removed(id, queue, value)
  report_end(id, queue, value, 'removed')
end

-- Deletes acknowledged jobs and reports their outcome. An id that is listed twice is reported once.
function workflows.end_settled(queue, ids, ending, line_limit)
  local values = call('HMGET', JOBS, unpack(ids))
  for i, id in ipairs(ids) do
    if call('HDEL', JOBS, id) == 1 then
      report_end(id, queue, values[i], ending, line_limit)
    end
  end
end

-- Stores a damaged job as a failed job, and reports the failure if its ties are readable.
function workflows.fail_damaged(id, queue, value)
  store_damaged(id, queue, value)
  report_end(id, queue, value, 'failed')
end

-- Writes new jobs to their queues and saves batches. Returns the id, value and key holder of each follow-up job.
function workflows.finish()
  write_queues()
  for _, batch in pairs(batches) do
    if batch then
      save(batch)
    end
  end
  batches = {}
  return followed
end
