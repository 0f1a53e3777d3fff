-- A job record is a list of job id, original id, owner, fencing token and text. The hash value omits the job id.
local RECORDS = key_prefix .. 'records'
local RECORDS_UNTIL, RECORDS_MOVED, RECORDS_OF = RECORDS .. ':until', RECORDS .. ':moved', RECORDS .. ':of:'
local FIRST_ID, OWNER, STAMP, TEXT = 2, 3, 4, 5

local function load_record(id)
  local value = id and call('HGET', RECORDS, id)
  if not value then
    return nil
  end
  local first_id, owner, stamp, text = string.match(value, '^([^\31]*)\31([^\31]*)\31([^\31]*)\31(.*)$')
  -- A damaged value is returned as the text, so that the reader rejects it.
  return {id, first_id or id, owner or '', stamp or '', text or value}
end

local function find_record(id)
  return load_record(id) or load_record(call('HGET', RECORDS_MOVED, id))
end

local function save_record(record)
  call('HSET', RECORDS, record[1], table.concat(record, SEP, FIRST_ID))
end

local function add_record(record, due)
  local id, first_id, owner = unpack(record)
  save_record(record)
  call('ZADD', RECORDS_UNTIL, due, id)
  if first_id ~= id then
    call('HSET', RECORDS_MOVED, first_id, id)
  end
  if owner ~= '' then
    call('ZADD', RECORDS_OF .. owner, 0, first_id)
  end
end

local function delete_record(record)
  local id, first_id, owner = unpack(record)
  call('HDEL', RECORDS, id)
  call('ZREM', RECORDS_UNTIL, id)
  call('ZREM', RECORDS_OF .. owner, first_id)
  if call('HGET', RECORDS_MOVED, first_id) == id then
    call('HDEL', RECORDS_MOVED, first_id)
  end
end

local function move_record(old, new)
  local record = load_record(old)
  if record and call('HEXISTS', RECORDS, new) == 0 then
    local due = call('ZSCORE', RECORDS_UNTIL, old) or NOW
    delete_record(record)
    record[1], record[STAMP] = new, redis.sha1hex(record[STAMP])
    add_record(record, due)
  end
end
