-- Storing new jobs, skipping ids that are already known.

-- `rest` is the part of a stored job after its deadline. It begins with PLAIN if the job has no origin and no ties.
local PLAIN, KEYED = '\31\31', '^[^\31]*\31([^\31\29]+)\29[^\31\29]*\29[^\31\29]*\29([^\31\29]*)\29'
-- Captures the job's partition number, if any, and whether its failure blocks the partition.
local JOINING = '^[^\31]*\31[^\31\29]*\29"\\u001f(%d+):(%d?):'
local ZEROS = '0\0310\0310\0310\031'

local FAILURES = key_prefix .. 'failed:all'

local function is_id_used(id)
  local value = call('HGET', ended_key(id), ended_field(id))
  return value and struct.unpack('>I6', value, 5) > now * 1000
end

-- Returns the first fields of a stored job.
local function first_fields(queue, deadline, name)
  deadline = deadline ~= '' and to_text(parse_time(deadline)) or ''
  return ZEROS .. name .. SEP .. queue .. SEP .. NOW .. SEP .. deadline .. SEP
end

local function unique_key_in(rest)
  if sub(rest, 1, 2) ~= PLAIN then
    return string.match(rest, KEYED)
  end
end

-- Returns the number of the partition, and whether a failure of the job blocks it (empty if not).
local function partition_in(rest)
  if sub(rest, 1, 2) ~= PLAIN then
    return string.match(rest, JOINING)
  end
end

-- Stores one job. Returns a result (1 if it was stored, 0 if its id is known, or the id of the job that holds its
-- unique key) and the stored value. The first write needs memory, so a full server rejects the script before anything
-- is written.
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
  if string.find(rest, BEFORE_DIGESTS, 1, true) then
    history().index(history().entry(id, rest))
  end
  return 1, value
end
