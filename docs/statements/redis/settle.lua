-- Settles reserved jobs: acknowledges, releases or fails them.
--
-- Arguments:
--   number of groups, then for each group of acknowledged jobs: queue, receipt, ending (empty for jobs
--     without unique key, chain and batch), count, job ids
--   number of other settlements, then for each: `release`, queue, receipt, job id, due time, four counters,
--     history; or `fail`, queue, receipt, job id, error, four counters, history
-- Returns:
--   indexes of the late settlements
--   id, stored job and holder of the unique key (empty if the job was pushed) of each job that followed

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

    -- parts/rate_limit_bookings.lua
    -- Bookings of rate limits: a hash by job id, with one line for each quota (limiter name, key, slice, first slice
    -- that returning the start may free, end of the slice).
    local BOOKINGS, BOOKED_UNTIL = key_prefix .. 'bookings', key_prefix .. 'bookings:until'

    -- Returns one start to a quota.
    local function return_start(key, number, reopens)
      local slices = key_prefix .. 'slices:' .. key
      local member = call('ZRANGEBYSCORE', slices, number, number)[1]
      if member then
        call('ZREM', slices, member)
        local taken = tonumber(string.match(member, ':(%d+)$')) - 1
        if taken > 0 then
          call('ZADD', slices, number, string.format('%s:%d', number, taken))
        end
      end
      local frontier = call('HGET', key_prefix .. 'limit:' .. key, 'frontier')
      if frontier and tonumber(frontier) > tonumber(reopens) then
        call('HSET', key_prefix .. 'limit:' .. key, 'frontier', reopens)
      end
    end

    -- Deletes the bookings of a job, of one limiter or of all, and returns them.
    local function remove_bookings(id, name)
      local text = call('HGET', BOOKINGS, id)
      local freed, kept = {}, {}
      for line in string.gmatch(text or '', '[^\30]+') do
        local of, key, number, reopens, till = string.match(line, '^(.-)\31(.-)\31(.-)\31(.-)\31(.-)$')
        if not name or of == name then
          freed[#freed + 1] = {key = key, number = number, reopens = reopens, till = till}
        else
          kept[#kept + 1] = line
        end
      end
      if #freed > 0 and #kept > 0 then
        call('HSET', BOOKINGS, id, table.concat(kept, LINE_SEP))
      elseif #freed > 0 then
        call('HDEL', BOOKINGS, id)
        call('ZREM', BOOKED_UNTIL, id)
      end
      return freed
    end

    local function give_back(id)
      local freed = remove_bookings(id)
      for _, one in ipairs(freed) do
        return_start(one.key, one.number, one.reopens)
      end
      return #freed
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

    -- parts/release_and_fail.lua
    -- Releases or fails `count` jobs; `number` is the index of the first. Adds the indexes of late settlements to
    -- `stale`.
    --
    -- Arguments of a release: 'release', queue, receipt, job id, due time, four counters, history.
    -- Arguments of a failure: 'fail', queue, receipt, job id, error, four counters, history.
    function workflows.release_and_fail(count, number, stale)
      -- Remembers a settlement of a job that stays stored. It has a field of its own, because the job id is still in
      -- use.
      local function remember_settlement(id, mark)
        local key = ended_key(id)
        call('HSET', key, ended_field(id) .. mark, '')
        expire_ended(key)
      end

      -- Ends the reservation and returns the job's fields; nil if the settlement is late or was applied before, or if
      -- the job is damaged.
      local function end_reservation(queue, receipt, id, mark)
        number = number + 1
        if call('ZREM', key_prefix .. 'reserved:' .. queue, receipt .. SEP .. id) == 0 then
          if not was_applied(id, mark) then
            stale[#stale + 1] = number - 1
          end
          return nil
        end
        delete_progress({id})
        local value = call('HGET', JOBS, id)
        if not is_intact(value, queue) then
          workflows.fail_damaged(id, queue, value)
          return nil
        end
        return fields_of(value)
      end

      local function update_counters(fields)
        for i = 1, 4 do
          fields[i] = next_argument()
        end
        fields[HISTORY] = next_argument()
        return fields
      end

      local function release()
        local queue, receipt, id, due = next_argument(), next_argument(), next_argument(), instant(next_argument())
        local mark = mark_of('release', receipt)
        require_type('delayed', queue)
        local fields = end_reservation(queue, receipt, id, mark)
        if not fields then
          update_counters({})
          return
        end
        call('HSET', JOBS, id, value_of(update_counters(fields)))
        call('ZADD', key_prefix .. 'delayed:' .. queue, to_text(due), id)
        remember_settlement(id, mark)
        if due <= now then
          wake(queue, 1)
        else
          wake_for_due(queue, due)
        end
      end

      local function fail()
        local queue, receipt, id, error = next_arguments(4)
        local mark = mark_of('fail', receipt)
        call('HLEN', FAILED)
        local fields = end_reservation(queue, receipt, id, mark)
        if not fields then
          update_counters({})
          return
        end
        call('HDEL', JOBS, id)
        store_failed(id, update_counters(fields), error)
        give_back(id)
        remember_ended({id}, mark)
        if fields[TIES] ~= '' then
          workflows.job_ended(id, queue, fields[ORIGIN], fields[TIES], 'failed')
        end
      end

      for _ = 1, count do
        if next_argument() == 'release' then
          release()
        else
          fail()
        end
      end
    end
    opened_workflows = workflows
  end
  return opened_workflows
end

-- parts/acknowledge.lua
-- Settling. A reservation is a member of the queue's sorted set `reserved`, made of receipt and job id. Removing
-- this member comes first: it refuses late settlements, and it frees memory, so that a full server also allows the
-- writes that follow.
local stale, number = {}, 0

-- Ends reservations whose job ids are the next arguments. Returns the ids of those that were live, and index and id
-- of the late ones.
local function end_reservations(queue, receipt, count)
  local reserved, live, late = key_prefix .. 'reserved:' .. queue, {}, {}
  for i = number, number + count - 1 do
    local id = next_argument()
    -- One by one, because for several members ZREM returns only a number.
    if call('ZREM', reserved, receipt .. SEP .. id) == 1 then
      live[#live + 1] = id
    else
      late[#late + 1] = {i, id}
    end
  end
  number = number + count
  return live, late
end

-- `ending` is empty for jobs without ties.
local function acknowledge(queue, receipt, ending, count)
  local mark, live, late = mark_of('ack', receipt), end_reservations(queue, receipt, count)
  if #live > 0 then
    delete_progress(live)
    remember_ended(live, mark)
    if ending == '' then
      call('HDEL', JOBS, unpack(live))
    else
      workflows().end_settled(queue, live, ending)
    end
  end
  for _, reservation in ipairs(late) do
    if not was_applied(reservation[2], mark) then
      stale[#stale + 1] = reservation[1]
    end
  end
end

-- Reads the arguments of a settlement, settles the jobs and returns the answer (see settle.lua).
local function settle()
  for _ = 1, next_number() do
    acknowledge(next_argument(), next_argument(), next_argument(), next_number())
  end
  local count = next_number()
  if count > 0 then
    workflows().release_and_fail(count, number, stale)
  end
  return {stale, opened_workflows and opened_workflows.finish() or {}}
end

-- settle.lua
return settle()
