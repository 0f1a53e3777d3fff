-- Reserving jobs. Jobs at the head of a queue (pushed to the front, or recovered) come first. Then ready jobs and
-- due delayed jobs alternate as long as there are both.
local RECLAIMED_AT_ONCE = 100
-- The maximum reply size in bytes, unless it contains a single job.
local MAX_BYTES = 4000000

local function split_member(member)
  local at = string.find(member, SEP, 1, true)
  return sub(member, 1, at - 1), sub(member, at + 1)
end

-- Returns a job whose lease has expired to its queue. A job that was popped alone may have crashed its worker, so the
-- attempt counts. A job that was popped with other jobs may not have started, so the attempt does not count, but from
-- now on the job is popped alone.
local function reclaim_job(queue, member, reclaimed)
  local receipt, id = split_member(member)
  local value = call('HGET', JOBS, id)
  if not is_intact(value, queue) then
    workflows().fail_damaged(id, queue, value)
    return
  end
  local fields, charged = fields_of(value), sub(receipt, 1, 1)
  local attempt = fields[ATTEMPTS] + 1
  if charged == '1' then
    fields[ATTEMPTS] = attempt
    add_history_entry(fields, 'lease-expired', attempt, 'the lease expired')
  else
    fields[INTERRUPTIONS] = fields[INTERRUPTIONS] + 1
    add_history_entry(fields, 'interrupted', attempt, 'the lease expired; fetched together with other jobs')
  end
  call('HSET', JOBS, id, value_of(fields))
  call('ZADD', key_prefix .. 'delayed:' .. queue, NOW, id)
  delete_progress({id})
  for _, part in ipairs({id, value, charged}) do
    reclaimed[#reclaimed + 1] = part
  end
end

local function reclaim(queues)
  local reclaimed, left = {}, RECLAIMED_AT_ONCE
  for _, queue in ipairs(queues) do
    local reserved = key_prefix .. 'reserved:' .. queue
    local expired = call('ZRANGEBYSCORE', reserved, '-inf', NOW, 'LIMIT', 0, left)
    if #expired > 0 then
      require_type('delayed', queue)
      call('ZREM', reserved, unpack(expired))
      left = left - #expired
    end
    for _, member in ipairs(expired) do
      reclaim_job(queue, member, reclaimed)
    end
  end
  return reclaimed
end

-- Returns up to `want` waiting ids in pop order, the source of each, and the due times of the delayed ones.
local function in_turn(queue, want)
  local ids = call('LRANGE', key_prefix .. 'head:' .. queue, 0, want - 1)
  local sources, since = {}, {}
  for i = 1, #ids do
    sources[i] = 'head'
  end
  if #ids >= want then
    return ids, sources, since, false
  end
  local ready = call('LRANGE', key_prefix .. 'ready:' .. queue, 0, want - 1)
  local due = call('ZRANGEBYSCORE', key_prefix .. 'delayed:' .. queue, '-inf', NOW, 'WITHSCORES', 'LIMIT', 0, want)
  local both = #ready > 0 and #due > 0
  local due_first = both and call('HGET', key_prefix .. 'turns', queue) == 'due'
  local r, d = 1, 1
  while #ids < want and (ready[r] or due[d]) do
    if due[d] and (due_first or not ready[r]) then
      ids[#ids + 1], sources[#sources + 1], due_first = due[d], 'due', false
      since[#ids], d = due[d + 1], d + 2
    else
      ids[#ids + 1], sources[#sources + 1], r, due_first = ready[r], 'ready', r + 1, true
    end
  end
  return ids, sources, since, both
end

local function remove_from_queue(queue, ids, sources, count, both)
  local from = {head = 0, ready = 0}
  local due = {}
  for i = 1, count do
    if sources[i] == 'due' then
      due[#due + 1] = ids[i]
    else
      from[sources[i]] = from[sources[i]] + 1
    end
  end
  if from.head > 0 then
    call('LPOP', key_prefix .. 'head:' .. queue, from.head)
  end
  if from.ready > 0 then
    call('LPOP', key_prefix .. 'ready:' .. queue, from.ready)
  end
  if #due > 0 then
    call('ZREM', key_prefix .. 'delayed:' .. queue, unpack(due))
  end
  if both and sources[count] ~= 'head' then
    call('HSET', key_prefix .. 'turns', queue, sources[count] == 'ready' and 'due' or 'ready')
  end
end

-- The jobs that a pop has selected. `jobs` alternates ids and values; `since` has the due times of delayed jobs.
local function new_selection(limit, box, means)
  return {limit = limit, box = box, means = means, jobs = {}, since = {}, count = 0, used = 0, bytes = 0, full = false}
end

-- Returns the expected run time. A job that has started before, or was interrupted, is popped alone.
local function expected(selection, attempts, interruptions, name)
  if selection.limit == 1 or attempts ~= '0' or interruptions ~= '0' then
    return math.huge
  end
  return selection.means[name] or math.huge
end

-- Returns whether the job fits, like `Room.fits`, and also limits the size of the reply.
local function fits(selection, seconds, value)
  if selection.count == 0 then
    return true
  end
  local has_room = selection.count < selection.limit and selection.used < selection.box
  return has_room and seconds <= selection.box and selection.bytes + #value <= MAX_BYTES
end

-- Returns how many ids to read next. The first read takes a single id, because that job may have to be popped alone.
-- Later reads take as many as would fit at the average run time so far.
local function next_count(selection)
  local taken = selection.count
  if taken == 0 or selection.used == 0 then
    return taken == 0 and 1 or selection.limit - taken
  end
  local more = math.floor((selection.box - selection.used) * taken / selection.used) + 1
  return math.max(1, math.min(selection.limit - taken, more))
end

local function take_jobs(selection, queue)
  local ids, sources, since, both = in_turn(queue, next_count(selection))
  if #ids == 0 then
    return false
  end
  local values, count = call('HMGET', JOBS, unpack(ids)), 0
  local damaged = {}
  for i, id in ipairs(ids) do
    local value = values[i]
    local is_valid, attempts, interruptions, name = is_intact(value, queue)
    if is_valid then
      local seconds = expected(selection, attempts, interruptions, name)
      if not fits(selection, seconds, value) then
        selection.full = true
        break
      end
      local index = selection.count + 1
      selection.jobs[2 * index - 1], selection.jobs[2 * index], selection.count = id, value, index
      selection.since[index] = since[i] or ''
      selection.used, selection.bytes = selection.used + seconds, selection.bytes + #value
    else
      damaged[#damaged + 1] = i
    end
    count = i
  end
  if count > 0 then
    remove_from_queue(queue, ids, sources, count, both)
  end
  for _, i in ipairs(damaged) do
    workflows().fail_damaged(ids[i], queue, values[i])
  end
  selection.full = selection.full or selection.count >= selection.limit or selection.used >= selection.box
  return true
end

-- Reserves the selected jobs of this queue. The leases preserve the pop order: each expires a microsecond after the
-- previous one, or at the same time if the ids are already in order.
local function reserve(selection, queue, first, last, receipt)
  local leases, before, ends = {}, nil, nil
  for i = first, last do
    local id = selection.jobs[2 * i - 1]
    if not before or id <= before then
      ends = to_text(now + retry_after + (i - 1) / 1000000)
    end
    leases[#leases + 1], leases[#leases + 2], before = ends, receipt .. id, id
  end
  if before then
    call('ZADD', key_prefix .. 'reserved:' .. queue, unpack(leases))
  end
end

-- Reads the pop arguments, reserves jobs and returns the reply (see pop.lua).
local function pop()
  local token, limit, box, means = next_argument(), next_number(), next_number(), next_argument()
  local selection = new_selection(limit, box, limit > 1 and cjson.decode(means) or {})
  local queues, due = next_queues()
  local reclaimed, taken = reclaim(without_empty(queues, 'reserved')), {[0] = 0}
  for i, queue in ipairs(queues) do
    while not selection.full and take_jobs(selection, queue) do end
    taken[i] = selection.count
  end
  if opened_workflows then
    opened_workflows.finish()
  end
  local receipt = (selection.count == 1 and '1' or '0') .. token .. SEP
  for i, queue in ipairs(queues) do
    reserve(selection, queue, taken[i - 1] + 1, taken[i], receipt)
  end
  for _, queue in ipairs(queues) do
    if has_work(queue) then
      wake(queue, 1)
    else
      call('DEL', key_prefix .. 'notify:' .. queue)
    end
    if selection.count == 0 then
      due = math.min(due, next_due(queue))
    end
  end
  return {NOW, selection.count == 0 and due < math.huge and to_text(due) or '', selection.jobs, reclaimed, selection.since}
end
