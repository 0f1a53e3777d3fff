-- Deletes expired records, but extends any that a job, chain or batch still needs.
--
-- Arguments: limit, seconds to extend by.
-- Returns the number of expired records.
-- uses: common full_server job_records
local limit, seconds = next_arguments(2)

local function is_needed(id, owner)
  if call('HEXISTS', JOBS, id) == 1 or call('HEXISTS', key_prefix .. 'failed', id) == 1 then
    return true
  end
  if owner == '' then
    return false
  end
  for _, count in ipairs(call('HMGET', key_prefix .. 'batch:' .. owner, 'pending', 'failed', 'callbacks', 'open')) do
    if (tonumber(count) or 0) > 0 then
      return true
    end
  end
  return call('EXISTS', key_prefix .. 'chain:' .. owner) == 1
end

allow_when_full()
local due = call('ZRANGEBYSCORE', RECORDS_UNTIL, '-inf', NOW, 'LIMIT', 0, limit)
for _, id in ipairs(due) do
  local record = load_record(id) or {id, id, ''}
  if is_needed(id, record[OWNER]) then
    call('ZADD', RECORDS_UNTIL, to_text(now + seconds), id)
  else
    delete_record(record)
  end
end
return #due
