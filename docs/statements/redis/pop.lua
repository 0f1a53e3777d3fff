-- Reserves due jobs.
--
-- Arguments:
--   token
--   largest number of jobs, largest sum of run times in seconds, run times by job name as JSON
--   count, queues
-- Returns:
--   the present
--   when to look again if nothing was reserved (empty if unknown)
--   id and stored job of each reserved job
--   id, stored job and whether the attempt counts, of each job whose lease had expired
--   when each reserved job was due (empty if it was not delayed)

-- parts/common.lua
-- Begins every script. KEYS[1] is the prefix of all keys of a connection. It has a hash tag, so that a Cluster
-- finds the slot. The first three arguments are the same for all scripts: the present (empty for the server's own
-- clock), the seconds for which ids of ended jobs are remembered, and the seconds of a lease. The script's own
-- arguments follow.
local SEP, LINE_SEP = '\31', '\30'
local call, sub = redis.call, string.sub
local key_prefix = KEYS[1]
local JOBS, PROGRESS = key_prefix .. 'jobs', key_prefix .. 'progress'
local position = 0

local function next_argument()
  position = position + 1
  return ARGV[position]
end

local function next_number()
  return tonumber(next_argument())
end

local function next_arguments(count)
  local first = position + 1
  position = position + count
  return unpack(ARGV, first, position)
end

-- Writes 17 digits, which keep a double exactly. Lua's own 14 digits would lose fractions of a millisecond.
local function to_text(number)
  return string.format('%.17g', number)
end

local NOW = next_argument()
if NOW == '' then
  local time = call('TIME')
  NOW = time[1] .. '.' .. string.rep('0', 6 - #time[2]) .. time[2]
end
local now = tonumber(NOW)
local remember_ids, retry_after = next_number(), next_number()

-- Reads a time: '+5' is five seconds from now, '5' is a timestamp, and an empty text is none.
local function instant(text)
  if sub(text, 1, 1) == '+' then
    return now + tonumber(sub(text, 2))
  end
  return tonumber(text)
end

-- parts/job_fields.lua
-- A stored job: its fields in this order, then its body. No script reads the body.
local ATTEMPTS, INTERRUPTIONS, NAME, QUEUE, PUSHED, DEADLINE, ORIGIN, TIES, HISTORY = 1, 4, 5, 6, 7, 8, 9, 10, 11
local FIELDS = '^(%d+)\31(%d+)\31(%d+)\31(%d+)\31([^\31]*)\31([^\31]*)\31'
local REST = '([^\31]*)\31([^\31]*)\31([^\31]*)\31([^\31]*)\31([^\31]*)\31(.*)$'
local MAX_HISTORY = 20

-- Matches a job that this library has written. Captures attempts, interruptions, name, queue, deadline and ties.
local INTACT_JOB = '^(%d+)\31%d+\31%d+\31(%d+)\31([^\31]*)\31([^\31]*)\31%-?%d+%.?%d*\31([%d.e+%-]*)\31[^\31]*\31([^\31]*)\31[^\31]*\31'

-- Matches the ties of a job: digest of its unique key, readable key, whether the key is held until processing, time
-- limit of the key in seconds, chain, link, batch, whether the job is a callback. Captures what scripts need. A job
-- without unique key, chain and batch has empty ties.
local TIES_PATTERN = '^([^\29]*)\29[^\29]*\29[^\29]*\29([%d.e+%-]*)\29([^\29]*)\29(%d+)\29([^\29]*)\29([^\29]*)$'
-- Captures from the ties the number of the partition, and whether a failure of the job stops it. They stand before the
-- readable key.
local PARTITION_PATTERN = '^[^\29]*\29"\\u001f(%d+):(%d?):'
-- Captures the origin and ties of a job that has ties, even if other fields are damaged.
local TIED_JOB = '^[^\31]*\31[^\31]*\31[^\31]*\31[^\31]*\31[^\31]*\31[^\31]*\31[^\31]*\31[^\31]*\31([^\31]*)\31([^\31]+)\31'

-- A batch stays open while members are being pushed. Each such push has a field in the batch that begins so.
local OPENED_BY = 'open:'

-- Tells whether the value is an intact job of this queue. Also returns its attempts, interruptions and name.
local function is_intact(value, queue)
  if not value then
    return false
  end
  local attempts, interruptions, name, found, deadline, ties = string.match(value, INTACT_JOB)
  local is_whole = found == queue and (deadline == '' or tonumber(deadline))
    and (ties == '' or string.find(ties, TIES_PATTERN) == 1)
  return is_whole, attempts, interruptions, name
end

-- Raises an error if the key has another type. Called before a job leaves its place, so that an aborted script
-- loses no job.
local function require_type(kind, queue)
  call(kind == 'head' and 'LLEN' or 'ZCARD', key_prefix .. kind .. ':' .. queue)
end

local function fields_of(value)
  return {string.match(value, FIELDS .. REST)}
end

local function value_of(fields)
  return table.concat(fields, SEP)
end

local function delete_progress(ids)
  if call('EXISTS', PROGRESS) == 1 then
    redis.pcall('HDEL', PROGRESS, unpack(ids))
  end
end

-- Adds an entry to a job's history, one JSON array a line, and drops the oldest entries beyond MAX_HISTORY.
local function add_history_entry(fields, event, attempt, reason)
  local entry = string.format('["%s", %s, %d, "%s", null]', event, NOW, attempt, reason)
  local history = fields[HISTORY]
  if history == '' then
    fields[HISTORY] = entry
    return
  end
  history = history .. LINE_SEP .. entry
  local _, breaks = string.gsub(history, LINE_SEP, '')
  for _ = MAX_HISTORY, breaks do
    history = sub(history, string.find(history, LINE_SEP, 1, true) + 1)
  end
  fields[HISTORY] = history
end

-- parts/ended_keys.lua
-- Names of the hashes that remember ended jobs: which ids are used, and which settlements were applied.
--
-- At 20,000 jobs a second there are 72 million ids an hour, so the hashes must be small. Ids made within the same
-- 16 ms share a few small hashes, which the server packs into one block each (such jobs usually end together, too).
-- The name of a hash contains the id's counter, so that a hash has at most sixteen ids of a millisecond. The field
-- is the rest of the id. The value is a mark of the settlement and the time in milliseconds until which the id
-- counts as used.
local function ended_key(id)
  return key_prefix .. 'ended:' .. sub(id, 1, 12) .. sub(id, 16, 17)
end

-- Few string operations, because the server allocates each new string.
local function ended_field(id)
  local a, b = tonumber(sub(id, 10, 13), 16), tonumber(sub(id, 15, 18), 16)
  local c, d = tonumber(sub(id, 20, 23), 16), tonumber(sub(id, 25, 36), 16)
  if #id == 36 and a and b and c and d then
    return struct.pack('>I2I2I2I6', a, b, c, d)
  end
  return id
end

-- parts/ended_jobs.lua
-- Remembering ended jobs.
local function mark_of(kind, receipt)
  return struct.pack('>I4', tonumber(sub(redis.sha1hex(kind .. receipt), 1, 8), 16))
end

-- A worker may repeat a settlement as long as its lease may last.
local function expire_ended(key)
  call('EXPIRE', key, math.ceil(math.max(remember_ids, retry_after, 1)))
end

local function remember_ended(ids, mark)
  local value = mark .. struct.pack('>I6', remember_ids > 0 and (now + remember_ids) * 1000 or 0)
  local open_key, entries
  for _, id in ipairs(ids) do
    local key = ended_key(id)
    if key ~= open_key then
      if open_key then
        call('HSET', open_key, unpack(entries))
        expire_ended(open_key)
      end
      open_key, entries = key, {}
    end
    entries[#entries + 1] = ended_field(id)
    entries[#entries + 1] = value
  end
  if open_key then
    call('HSET', open_key, unpack(entries))
    expire_ended(open_key)
  end
end

local function was_applied(id, mark)
  local key = ended_key(id)
  local field = ended_field(id)
  local value = call('HGET', key, field)
  if value and sub(value, 1, 4) == mark then
    return true
  end
  return call('HEXISTS', key, field .. mark) == 1
end

-- parts/notify.lua
-- Waking workers: idle workers block on the lists `notify:QUEUE`. As long as a queue has work and no worker is
-- awake for this queue, its list has an element. A worker that finds the queue empty deletes the list, so that no
-- worker wakes without need.
local WAKES = 32
-- Values of the elements: there is work; or there is a new earliest due time.
local WORK, DUE = 'work', 'due'

-- Returns when the pause of the queue ends; nil if the queue is not paused.
local function paused_until(queue)
  local till = call('HGET', key_prefix .. 'paused', queue)
  till = till == '' and math.huge or tonumber(till or '')
  return till and till > now and till or nil
end

local function wake(queue, jobs, what)
  local list = key_prefix .. 'notify:' .. queue
  local missing = math.min(jobs, WAKES) - call('LLEN', list)
  if missing > 0 and not paused_until(queue) then
    local elements = {}
    for i = 1, missing do
      elements[i] = what or WORK
    end
    call('RPUSH', list, unpack(elements))
  end
end

-- Wakes one worker if this due time is the queue's earliest, so that the worker waits no longer than until then.
local function wake_for_due(queue, due)
  local head = call('ZRANGE', key_prefix .. 'delayed:' .. queue, 0, 0, 'WITHSCORES')
  if head[2] and tonumber(head[2]) >= due then
    wake(queue, 1, DUE)
  end
end

local opened_workflows
local function workflows()
  if not opened_workflows then
    -- parts/failed_indexes.lua
    -- Failed jobs: a hash of records, indexes by position (of all, by queue, by name), and one index by time of
    -- failure. A position is never used twice.
    local FAILED, AGES = key_prefix .. 'failed', key_prefix .. 'failed:age'

    local function failed_index(queue, name)
      if name ~= '' then
        return FAILED .. ':name:' .. name
      elseif queue ~= '' then
        return FAILED .. ':queue:' .. queue
      end
      return FAILED .. ':all'
    end

    local function store_failed(id, fields, error)
      local place = call('INCR', FAILED .. ':last')
      local record = table.concat({'pending', NOW, place, error, value_of(fields)}, SEP)
      call('HSET', FAILED, id, record)
      call('ZADD', AGES, NOW, id)
      call('ZADD', failed_index('', ''), place, id)
      call('ZADD', failed_index(fields[QUEUE], ''), place, id)
      call('ZADD', failed_index('', fields[NAME]), place, id)
    end

    local opened_unique_keys
    local function unique_keys()
      if not opened_unique_keys then
        -- parts/unique_keys.lua
        -- Unique keys. The hash `keys` maps the digest of a key to the id of the job that holds the key, and to the end of
        -- the hold if the key has a time limit.
        local HOLDERS, unique_keys = key_prefix .. 'keys', {}

        -- Returns the job that holds the key, or nil. A job that is no longer stored holds no key.
        function unique_keys.holder(digest)
          local id, till = string.match(call('HGET', HOLDERS, digest) or '', '^([^\31]+)\31?(.*)$')
          if id and (tonumber(till) or math.huge) > now and call('HEXISTS', JOBS, id) == 1 then
            return id
          end
        end

        function unique_keys.take(digest, bound, id)
          local seconds = tonumber(bound)
          call('HSET', HOLDERS, digest, seconds and id .. SEP .. to_text(now + seconds) or id)
        end

        function unique_keys.give_back(digest, id)
          local hold = call('HGET', HOLDERS, digest)
          if hold and string.match(hold, '^[^\31]*') == id then
            call('HDEL', HOLDERS, digest)
          end
        end
        opened_unique_keys = unique_keys
      end
      return opened_unique_keys
    end

    local opened_partitions
    local function partitions()
      if not opened_partitions then
        -- parts/partitions.lua
        -- Partitions: only the first job of each is in its queue. The hash `partitions` maps the number of a partition to that
        -- job, to whether its failure stops the partition, and to the queue. The other jobs wait in the sorted set
        -- `waiting:QUEUE`: by the number of their partition, and there in the order in which they came. A waiting job with
        -- a due time has it in `not_before:ID`, which expires at that time.
        local FIRST_JOBS, partitions = key_prefix .. 'partitions', {}

        local function has_first(number)
          local id, stops = string.match(call('HGET', FIRST_JOBS, number) or '', '^([^\31]*)\31([^\31]*)\31')
          return id and (call('HEXISTS', JOBS, id) == 1 or stops ~= '' and call('HEXISTS', key_prefix .. 'failed', id) == 1)
        end

        -- Puts the next job into its queue if the first one has gone.
        function partitions.advance(number, queue)
          if has_first(number) then
            return
          end
          local waiting = key_prefix .. 'waiting:' .. queue
          local member = call('ZRANGEBYSCORE', waiting, number, number, 'LIMIT', 0, 1)[1]
          if not member then
            call('HDEL', FIRST_JOBS, number)
            return
          end
          local id, stops = sub(member, 18), sub(member, 17, 17) == '1' and '1' or ''
          local not_before = tonumber(call('GET', key_prefix .. 'not_before:' .. id) or 0)
          call('ZREM', waiting, member)
          call('HSET', FIRST_JOBS, number, table.concat({id, stops, queue}, SEP))
          call('ZADD', key_prefix .. 'delayed:' .. queue, to_text(math.max(now, not_before)), id)
          wake(queue, 1)
        end

        -- Lets a stored job wait behind the others of its partition, or run if there are none.
        function partitions.join(id, queue, number, stops, due)
          if due and due > now then
            call('SET', key_prefix .. 'not_before:' .. id, to_text(due), 'PX', string.format('%.0f', math.ceil((due - now) * 1000)))
          end
          local place = string.format('%016.0f', call('INCR', FIRST_JOBS .. ':last'))
          call('SADD', key_prefix .. 'queues', queue)
          call('ZADD', key_prefix .. 'waiting:' .. queue, number, place .. (stops == '' and '0' or '1') .. id)
          partitions.advance(number, queue)
        end

        -- Lets the retried job `new` be the first if the failed job `old` still was. Returns whether it is.
        function partitions.take_place(number, old, new)
          local id, rest = string.match(call('HGET', FIRST_JOBS, number) or '', '^([^\31]*)(.*)$')
          if id == old then
            call('HSET', FIRST_JOBS, number, new .. rest)
          end
          return id == old
        end
        opened_partitions = partitions
      end
      return opened_partitions
    end

    -- parts/store_job.lua
    -- Storing new jobs, each id once.

    -- `rest` is all of a stored job that follows its deadline. PLAIN: it begins with neither origin nor ties, as most
    -- do.
    local PLAIN, KEYED = '\31\31', '^[^\31]*\31([^\31\29]+)\29[^\31\29]*\29[^\31\29]*\29([^\31\29]*)\29'
    -- Captures the number of the partition of a job that has one, and whether its failure stops the partition.
    local JOINING = '^[^\31]*\31[^\31\29]*\29"\\u001f(%d+):(%d?):'
    local ZEROS = '0\0310\0310\0310\031'

    local FAILURES = key_prefix .. 'failed:all'

    local function is_id_used(id)
      local value = call('HGET', ended_key(id), ended_field(id))
      return value and struct.unpack('>I6', value, 5) > now * 1000
    end

    -- Returns the first fields of a stored job.
    local function first_fields(queue, deadline, name)
      deadline = deadline ~= '' and to_text(instant(deadline)) or ''
      return ZEROS .. name .. SEP .. queue .. SEP .. NOW .. SEP .. deadline .. SEP
    end

    local function unique_key_in(rest)
      if sub(rest, 1, 2) ~= PLAIN then
        return string.match(rest, KEYED)
      end
    end

    -- Returns the number of the partition, and whether a failure of the job stops it (empty if not).
    local function partition_in(rest)
      if sub(rest, 1, 2) ~= PLAIN then
        return string.match(rest, JOINING)
      end
    end

    -- Stores one job. Returns an answer: 1 if it was stored, 0 if its id is known, or the id of the job that holds its
    -- unique key; and the stored value. The first write needs memory, so a full server refuses the script before
    -- anything is written.
    local function store_job(id, queue, deadline, name, rest)
      if is_id_used(id) or call('ZSCORE', FAILURES, id) then
        return 0
      end
      local value = first_fields(queue, deadline, name) .. rest
      local digest, bound = unique_key_in(rest)
      if digest then
        local holder = unique_keys().holder(digest)
        if holder and call('HEXISTS', JOBS, id) == 0 then
          return holder, value
        end
      end
      if call('HSETNX', JOBS, id, value) == 0 then
        return 0
      end
      if digest then
        unique_keys().take(digest, bound, id)
      end
      return 1, value
    end

    -- parts/enqueue.lua
    -- Adding new jobs to their queues: a script collects them and writes them at its end.

    -- Matches a planned push. Captures the arguments of `push_job`.
    local PLANNED = '^([^\31]*)\31([%w_.-]+)\31([^\31]*)\31([^\31]*)\31([^\31]*)\31([^\31]*)\31(.*)$'
    local new_jobs, joining = {}, {}

    local function add_to_queue(id, queue, front, due, rest)
      local partition, stops = partition_in(rest)
      if partition then
        joining[#joining + 1] = {id, queue, partition, stops}
        return
      end
      local to = new_jobs[queue]
      if not to then
        to = {head = {}, ready = {}, delayed = {}, due = math.huge}
        new_jobs[queue] = to
      end
      if due ~= '' then
        local at = instant(due)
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

    -- Stores one job and adds it to its queue. Returns the answer of `store_job`.
    local function push_job(id, queue, front, due, deadline, name, rest)
      local answer, value = store_job(id, queue, deadline, name, rest)
      if answer == 1 then
        add_to_queue(id, queue, front, due, rest)
      end
      return answer, value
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
      new_jobs, joining = {}, {}
    end

    -- parts/workflows.lua
    -- Workflows: what happens when a job with a unique key, chain or batch ends, and the jobs that are pushed then.
    --
    -- A chain is a hash: number of links, current link and its job, and the planned pushes of the later links (by
    -- number) and of `catch`. A batch is a hash: its counts, and the planned pushes of its callbacks (by role). `open`
    -- counts the pushes of members that are in progress. A planned push is deleted in the step that carries it out.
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

    local function is_instant(text)
      return text == '' or tonumber((string.gsub(text, '^%+', '', 1)))
    end

    -- Carries out a planned push. Returns id and answer, or nil if the push is damaged or missing: then stores a failed
    -- job.
    local function push_planned(planned, owner, queue)
      local push = {string.match(planned or '', PLANNED)}
      if not (push[1] and is_instant(push[4]) and is_instant(push[5])) then
        store_damaged(owner, queue, planned)
        return nil
      end
      local answer, value = push_job(unpack(push))
      if value then
        for _, part in ipairs({push[1], value, answer == 1 and '' or answer}) do
          followed[#followed + 1] = part
        end
      end
      return push[1], answer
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
      elseif ending == 'removed' or ending == 'forgotten' or link == state[2] then
        call('DEL', key)
      else
        local following = to_text(link + 1)
        local id, answer = push_planned(call('HGET', key, following), chain, queue)
        if id and type(answer) == 'number' then
          call('HDEL', key, following)
          call('HSET', key, 'link', following, 'job', id)
        else
          call('DEL', key)
        end
      end
    end

    -- Tells whether a batch can be pruned. A failed member may still be retried until it is forgotten, which changes
    -- the counts.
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

    -- Returns the batch, or nil. `finish` writes changes to it.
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
        local _, answer = push_planned(planned, batch.id, queue)
        if answer == 1 then
          batch.callbacks = batch.callbacks + 1
        end
      end
    end

    -- Ends pushes of members whose time limit is at or before `before`, because their worker is lost; all pushes for
    -- math.huge. Returns how many.
    function workflows.close_pushes(batch, before)
      local closed = 0
      if batch.open > 0 then
        for _, field in ipairs(call('HKEYS', batch.key)) do
          if sub(field, 1, #OPENED_BY) == OPENED_BY then
            local till = tonumber(call('HGET', batch.key, field))
            if before == math.huge or (till and till <= before) then
              closed = closed + call('HDEL', batch.key, field)
            end
          end
        end
        batch.open = before == math.huge and 0 or batch.open - closed
      end
      return closed
    end

    -- Pushes the callbacks that are due in the present state of the batch, each once.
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

    -- `again`: the member failed before and is counted as failed.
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
      -- A job that has ended adds no more members.
      local closed = batch.open > 0 and call('HDEL', batch.key, OPENED_BY .. id) or 0
      batch.open = batch.open - closed
      if not is_callback then
        count_member(batch, ending, again)
      elseif ending ~= 'failed' then
        -- A failed callback may be retried, and must still find its batch.
        batch.callbacks = math.max(0, batch.callbacks - 1)
      end
      if not is_callback or closed > 0 then
        workflows.push_callbacks(batch, queue)
      end
    end

    -- Updates key, chain, batch and partition of a job that has ended: done, skipped, failed, removed, or forgotten after a
    -- failure.
    function workflows.job_ended(id, queue, origin, tied, ending)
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
      if partition then
        partitions().advance(partition, queue)
      end
    end

    local function report_end(id, queue, value, ending)
      local origin, tied = origin_and_ties(value)
      if tied then
        workflows.job_ended(id, queue, origin, tied, ending)
      end
    end

    -- Reports that a waiting job was deleted.
    function workflows.job_removed(id, queue, value)
      report_end(id, queue, value, 'removed')
    end

    -- Deletes acknowledged jobs and reports their end. An id that is listed twice is reported once.
    function workflows.end_settled(queue, ids, ending)
      local values = call('HMGET', JOBS, unpack(ids))
      for i, id in ipairs(ids) do
        if call('HDEL', JOBS, id) == 1 then
          report_end(id, queue, values[i], ending)
        end
      end
    end

    -- Stores the remains of a damaged job as a failed job, and reports its end if its ties can be read.
    function workflows.fail_damaged(id, queue, value)
      store_damaged(id, queue, value)
      report_end(id, queue, value, 'failed')
    end

    -- Writes new jobs to their queues, and changed batches. Returns id, value and key holder of each job that followed.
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
    opened_workflows = workflows
  end
  return opened_workflows
end

-- parts/queue_state.lua
-- What a queue has for workers, and when.
local function has_work(queue)
  if call('EXISTS', key_prefix .. 'head:' .. queue, key_prefix .. 'ready:' .. queue) > 0 then
    return true
  end
  return call('ZCOUNT', key_prefix .. 'delayed:' .. queue, '-inf', NOW) > 0
end

-- Returns when the next delayed job falls due or the next lease ends.
local function next_due(queue)
  local delayed = call('ZRANGE', key_prefix .. 'delayed:' .. queue, 0, 0, 'WITHSCORES')
  local reserved = call('ZRANGE', key_prefix .. 'reserved:' .. queue, 0, 0, 'WITHSCORES')
  return math.min(tonumber(delayed[2] or '') or math.huge, tonumber(reserved[2] or '') or math.huge)
end

-- parts/reserve.lua
-- Reserving jobs. Jobs at the head of a queue (pushed to the front, or recovered) come first. Then ready jobs and
-- due delayed jobs alternate as long as there are both.
local RECLAIMED_AT_ONCE = 100
-- Largest answer in bytes, except for a single job.
local MAX_BYTES = 4000000

local function split_member(member)
  local at = string.find(member, SEP, 1, true)
  return sub(member, 1, at - 1), sub(member, at + 1)
end

-- Returns a job whose lease has expired to its queue. A job that was popped alone may have crashed its worker: the
-- attempt counts. One that was popped with other jobs may not have started: the attempt does not count, and from now on
-- it is popped alone.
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
    add_history_entry(fields, 'lease-expired', attempt, 'the lease ran out')
  else
    fields[INTERRUPTIONS] = fields[INTERRUPTIONS] + 1
    add_history_entry(fields, 'interrupted', attempt, 'the lease ran out; popped together with other jobs')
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

-- Finds up to `want` waiting ids in the order in which to pop them, the list of each, and when each delayed one was due.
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

-- The jobs that a pop has selected. `jobs` holds id and value of each in turn, `since` when it was due, if delayed.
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

-- Tells whether the job fits, as `Room.fits` does, and also limits the size of the answer.
local function fits(selection, seconds, value)
  if selection.count == 0 then
    return true
  end
  local has_room = selection.count < selection.limit and selection.used < selection.box
  return has_room and seconds <= selection.box and selection.bytes + #value <= MAX_BYTES
end

-- Returns how many ids to read next: first one id, because its job may have to go alone; then as many as fit if
-- their jobs run as long.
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
  local remains = {}
  for i, id in ipairs(ids) do
    local value = values[i]
    local is_whole, attempts, interruptions, name = is_intact(value, queue)
    if is_whole then
      local seconds = expected(selection, attempts, interruptions, name)
      if not fits(selection, seconds, value) then
        selection.full = true
        break
      end
      local place = selection.count + 1
      selection.jobs[2 * place - 1], selection.jobs[2 * place], selection.count = id, value, place
      selection.since[place] = since[i] or ''
      selection.used, selection.bytes = selection.used + seconds, selection.bytes + #value
    else
      remains[#remains + 1] = i
    end
    count = i
  end
  if count > 0 then
    remove_from_queue(queue, ids, sources, count, both)
  end
  for _, i in ipairs(remains) do
    workflows().fail_damaged(ids[i], queue, values[i])
  end
  selection.full = selection.full or selection.count >= selection.limit or selection.used >= selection.box
  return true
end

-- Reserves the selected jobs of this queue. The leases keep the order of the pop: each ends a microsecond after the
-- one before it, or at the same time if the ids are in order.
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

-- Reads the arguments of a pop, reserves jobs and returns the answer (see pop.lua).
local function pop()
  local token, limit, box, means = next_argument(), next_number(), next_number(), next_argument()
  local selection = new_selection(limit, box, limit > 1 and cjson.decode(means) or {})
  local queues, due = {}, math.huge
  for _ = 1, next_number() do
    local queue = next_argument()
    local pause = paused_until(queue)
    if pause then
      due = math.min(due, pause)
    else
      queues[#queues + 1] = queue
    end
  end
  local reclaimed, taken = reclaim(queues), {[0] = 0}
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

-- pop.lua
return pop()
