-- Finds failed jobs between two positions, one chunk at a time.
--
-- Arguments: queue, job name, cause, latest time of failure (each empty for any), lowest and highest position, whether
-- newest first, limit, whether to return the records. With a time of failure, jobs that block a partition are omitted.
-- Returns the position where the next chunk begins (empty if there is none), then the id of each matching job, with its
-- record if requested.
-- uses: common job_fields failed_indexes failed_causes failed_records
local SCAN_CHUNK_SIZE, MAX_BYTES = 1000, 8000000
local queue, name, cause, until_age = next_argument(), next_argument(), next_argument(), next_number()
local low, high = next_arguments(2)
local descending, limit, with_records = next_argument() ~= '', next_number(), next_argument() ~= ''
local by_queue, by_name = failed_index(queue, ''), failed_index('', name)
local index = cause ~= '' and cause_index(cause) or failed_index(queue, name)

local function fits(id)
  if cause ~= '' and (call('HEXISTS', FAILED, id) == 0 or not call('ZSCORE', by_name, id)) then
    return false
  end
  return queue == '' or index == by_queue or call('ZSCORE', by_queue, id)
end

local function is_too_recent(id)
  return until_age and tonumber(call('ZSCORE', AGES, id) or '') > until_age
end

local checks_partitions, bytes = until_age and call('EXISTS', key_prefix .. 'partitions') == 1, 0

local function stops_partition(id)
  local fields = checks_partitions and failed_fields(id)
  if not fields then
    return false
  end
  bytes = bytes + #fields[#fields]
  return select(2, string.match(fields[TIES], PARTITION_PATTERN)) == '1'
end

local order = descending and 'ZREVRANGEBYSCORE' or 'ZRANGEBYSCORE'
local from, to = low, high
if descending then
  from, to = high, low
end
local seen = call(order, index, from, to, 'WITHSCORES', 'LIMIT', 0, math.min(SCAN_CHUNK_SIZE, 2 * limit))
local found, last = {}, ''
for i = 1, #seen, 2 do
  if #found >= limit or bytes >= MAX_BYTES then
    break
  end
  if is_too_recent(seen[i]) then
    -- Positions are in order of failure, so all remaining jobs are too recent as well.
    last = ''
    break
  end
  last = seen[i + 1]
  if fits(seen[i]) and not stops_partition(seen[i]) then
    found[#found + 1] = with_records and {seen[i], call('HGET', FAILED, seen[i])} or {seen[i]}
  end
end
return {last, found}
