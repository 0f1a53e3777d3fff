-- Adding new jobs to their queues. A script buffers them, and writes them before it returns.

-- Matches a planned push. Captures the arguments of `push_job`.
local PLANNED = '^([^\31]*)\31([%w_.-]+)\31([^\31]*)\31([^\31]*)\31([^\31]*)\31([^\31]*)\31(.*)$'
local new_jobs, joining = {}, {}

local function add_to_queue(id, queue, front, due, rest)
  local partition, stops = partition_in(rest)
  if partition and is_line(partition) then
    if not lines().push(id, queue, partition, rest) then
      return
    end
  elseif partition then
    joining[#joining + 1] = {id, queue, partition, stops}
    return
  end
  local to = new_jobs[queue]
  if not to then
    to = {head = {}, ready = {}, delayed = {}, due = math.huge}
    new_jobs[queue] = to
  end
  if due ~= '' then
    local at = parse_time(due)
    to.delayed[#to.delayed + 1] = to_text(at)
    to.delayed[#to.delayed + 1] = id
    to.due = math.min(to.due, at)
  elseif front ~= '' then
    -- LPUSH reverses the order, so the last job must come first.
    table.insert(to.head, 1, id)
  else
    to.ready[#to.ready + 1] = id
  end
end

-- Stores one job and adds it to its queue. Returns the result of `store_job`.
local function push_job(id, queue, front, due, deadline, name, rest)
  local result, value = store_job(id, queue, deadline, name, rest)
  if result == 1 then
    add_to_queue(id, queue, front, due, rest)
  end
  return result, value
end

-- Writes the collected ids to their queues and wakes workers.
local function write_queues()
  for queue, new in pairs(new_jobs) do
    call('SADD', key_prefix .. 'queues', queue)
    if #new.head > 0 then
      call('LPUSH', key_prefix .. 'head:' .. queue, unpack(new.head))
    end
    if #new.ready > 0 then
      call('RPUSH', key_prefix .. 'ready:' .. queue, unpack(new.ready))
    end
    if #new.delayed > 0 then
      call('ZADD', key_prefix .. 'delayed:' .. queue, unpack(new.delayed))
    end
    if #new.head + #new.ready > 0 then
      wake(queue, #new.head + #new.ready)
    elseif new.due < math.huge then
      wake_for_due(queue, new.due)
    end
  end
  for _, job in ipairs(joining) do
    partitions().join(unpack(job))
  end
  if opened_lines then
    opened_lines.advance()
  end
  new_jobs, joining = {}, {}
end
