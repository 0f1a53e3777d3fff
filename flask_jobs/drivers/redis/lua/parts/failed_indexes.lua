-- Failed jobs are stored in a hash of records. They are indexed by position (overall, per queue and per name) and by
-- time of failure. A position is never reused.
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
  local score = call('INCR', FAILED .. ':last')
  local record = table.concat({'pending', NOW, score, error, value_of(fields)}, SEP)
  call('HSET', FAILED, id, record)
  call('ZADD', AGES, NOW, id)
  call('ZADD', failed_index('', ''), score, id)
  call('ZADD', failed_index(fields[QUEUE], ''), score, id)
  call('ZADD', failed_index('', fields[NAME]), score, id)
end
