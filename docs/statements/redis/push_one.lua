-- Stores one job in its queue. Most pushes are of one job, so this script has no code for several.
--
-- Arguments: job id, queue, whether to the front, due time (empty for now), deadline, job name, rest of the stored
-- job.
-- Returns the answer of `store_job`.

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

-- push_one.lua
local id, queue, front, due, deadline, name, rest = next_arguments(7)
local answer = store_job(id, queue, deadline, name, rest)
if answer ~= 1 then
  return answer
end
local partition, stops = partition_in(rest)
if partition then
  partitions().join(id, queue, partition, stops)
  return answer
end
call('SADD', key_prefix .. 'queues', queue)
if due ~= '' then
  local at = instant(due)
  call('ZADD', key_prefix .. 'delayed:' .. queue, to_text(at), id)
  wake_for_due(queue, at)
elseif front ~= '' then
  call('LPUSH', key_prefix .. 'head:' .. queue, id)
  wake(queue, 1)
else
  call('RPUSH', key_prefix .. 'ready:' .. queue, id)
  wake(queue, 1)
end
return answer
