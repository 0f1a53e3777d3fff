-- A line is stored like a partition with several heads. Its jobs wait in `waiting:QUEUE` under the line's number, ordered
-- by push time. Its heads are the fields of the hash `partitions` with consecutive numbers, starting at the line's.
-- Workers of earlier releases see a partition with one head. Changes are collected, and applied by `advance`.
local HEADS, lines, changed = key_prefix .. 'partitions', {}, {}
local STORED_LIMIT = '^[^\29]*\29"\\u001f%d+::(%d+):'

local function field(number, index)
  return string.format('%.0f', number + index)
end

-- Schedules the line to advance. `limit` overrides the stored limit. `left` is a job that is no longer a head.
function lines.touch(number, queue, limit, left)
  local line = changed[number] or {queue = queue, left = {}, admitted = {}}
  line.limit, line.left[left or ''] = limit or line.limit, true
  changed[number] = line
  return line
end

-- Adds a stored job to the line's waiting jobs. It is not enqueued before `due`.
function lines.join(id, queue, number, pushed, due)
  if due and due > now then
    call('SET', key_prefix .. 'not_before:' .. id, to_text(due), 'PX', string.format('%.0f', math.ceil((due - now) * 1000)))
  end
  call('SADD', key_prefix .. 'queues', queue)
  call('ZADD', key_prefix .. 'waiting:' .. queue, number, line_member(id, pushed))
  lines.touch(number, queue, nil, id)
end

-- Returns the limit in a job's ties.
function lines.limit_in(ties)
  return tonumber(string.match(ties or '', STORED_LIMIT) or 1)
end

local function stored_limit(member)
  return lines.limit_in(string.match(call('HGET', JOBS, sub(member, 18)) or '', '^' .. string.rep('[^\31]*\31', 9) .. '([^\31]*)'))
end

-- Returns the stored heads of the line, and those that still are heads.
local function find_heads(number, left)
  local stored, live = {}, {}
  while true do
    local id = string.match(call('HGET', HEADS, field(number, #stored)) or '', '^([^\31]*)\31')
    if not id then
      return stored, live
    end
    stored[#stored + 1] = id
    live[#live + 1] = not left[id] and call('HEXISTS', JOBS, id) == 1 and id or nil
  end
end

-- Returns whether a head is still among the ready jobs. A job that has waited could overtake it, so it waits longer.
local function has_ready_head(heads, queue)
  if #heads == 0 or call('LLEN', key_prefix .. 'ready:' .. queue) == 0 then
    return false
  end
  local is_reserved = {}
  for _, member in ipairs(call('ZRANGE', key_prefix .. 'reserved:' .. queue, 0, -1)) do
    is_reserved[sub(member, (string.find(member, SEP, 1, true) or 0) + 1)] = true
  end
  for _, id in ipairs(heads) do
    if not is_reserved[id] and not call('ZSCORE', key_prefix .. 'delayed:' .. queue, id) then
      return true
    end
  end
  return false
end

-- Returns how many new jobs can become heads, after the jobs that are already waiting. `ties` are those of the first.
local function room_for_new_jobs(number, line, ties)
  local waiting = key_prefix .. 'waiting:' .. line.queue
  local first = call('ZRANGEBYSCORE', waiting, number, number, 'LIMIT', 0, 1)[1]
  local room = first and stored_limit(first) - call('ZCOUNT', waiting, number, number) or lines.limit_in(ties)
  if room <= 0 then
    return 0
  end
  local _, heads = find_heads(number, line.left)
  return first and has_ready_head(heads, line.queue) and 0 or room - #heads
end

-- Adds a new job to the line. Returns true if it becomes a head, which the caller must append to the ready jobs. `rest`
-- starts with the job's origin and ties.
function lines.push(id, queue, number, rest)
  local line = lines.touch(number, queue, nil, id)
  line.room = line.room or room_for_new_jobs(number, line, string.match(rest, '^[^\31]*\31([^\31]*)'))
  if #line.admitted >= line.room then
    lines.join(id, queue, number, now)
    return false
  end
  line.admitted[#line.admitted + 1] = id
  return true
end

local function advance(number, line)
  local stored, heads = find_heads(number, line.left)
  local waiting = key_prefix .. 'waiting:' .. line.queue
  local first = call('ZRANGEBYSCORE', waiting, number, number, 'LIMIT', 0, 1)[1]
  local room = first and (line.limit or stored_limit(first)) - #heads - #line.admitted or 0
  local may_enqueue = room > 0 and not has_ready_head(heads, line.queue)
  for _, id in ipairs(line.admitted) do
    heads[#heads + 1] = id
  end
  if may_enqueue then
    local members = call('ZRANGEBYSCORE', waiting, number, number, 'LIMIT', 0, room)
    for _, member in ipairs(members) do
      local id = sub(member, 18)
      local not_before = tonumber(call('GET', key_prefix .. 'not_before:' .. id) or 0)
      call('ZADD', key_prefix .. 'delayed:' .. line.queue, to_text(math.max(now, not_before)), id)
      heads[#heads + 1] = id
    end
    call('ZREM', waiting, unpack(members))
    wake(line.queue, #members)
  end
  for i = 1, math.max(#stored, #heads) do
    if not heads[i] then
      call('HDEL', HEADS, field(number, i - 1))
    elseif heads[i] ~= stored[i] then
      call('HSET', HEADS, field(number, i - 1), table.concat({heads[i], '', line.queue}, SEP))
    end
  end
end

-- Enqueues waiting jobs in each changed line until it has as many heads as its limit.
function lines.advance()
  for number, line in pairs(changed) do
    advance(number, line)
  end
  changed = {}
end
