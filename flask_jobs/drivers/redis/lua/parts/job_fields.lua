-- A stored job consists of these fields, in this order, followed by its body. Scripts read only its digests.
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
-- Captures the partition number from the ties, and whether the job's failure blocks the partition. Both precede the
-- readable key.
local PARTITION_PATTERN = '^[^\29]*\29"\\u001f(%d+):(%d?):'
-- Captures the origin and ties of a job that has ties, even if other fields are damaged.
local TIED_JOB = '^[^\31]*\31[^\31]*\31[^\31]*\31[^\31]*\31[^\31]*\31[^\31]*\31[^\31]*\31[^\31]*\31([^\31]*)\31([^\31]+)\31'

-- A batch stays open while members are being pushed. Each such push has a field in the batch with this prefix.
local OPENED_BY = 'open:'

-- Returns whether the value is an intact job of this queue, then its attempts, interruptions and name.
local function is_intact(value, queue)
  if not value then
    return false
  end
  local attempts, interruptions, name, found, deadline, ties = string.match(value, INTACT_JOB)
  local is_valid = found == queue and (deadline == '' or tonumber(deadline))
    and (ties == '' or string.find(ties, TIES_PATTERN) == 1)
  return is_valid, attempts, interruptions, name
end

-- Raises an error if the key has the wrong type. Called before a job is removed from its current key, so that an
-- aborted script loses no job.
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

-- Appends an entry to a job's history (one JSON array per line), and drops the oldest beyond MAX_HISTORY.
local function add_history_entry(fields, event, attempt, reason, due)
  local entry = string.format('["%s", %s, %d, "%s", %s]', event, NOW, attempt, reason, due or 'null')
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
