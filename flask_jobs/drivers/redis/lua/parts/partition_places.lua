-- Finding a job that waits in a partition.
local function first_in_partition(number)
  return string.match(call('HGET', key_prefix .. 'partitions', number) or '', '^[^\31]*')
end

-- Returns the member of a job that waits in a line, or nil.
local function member_in_line(queue, id, value)
  local member = line_member(id, fields_of(value)[PUSHED])
  return call('ZSCORE', key_prefix .. 'waiting:' .. queue, member) and member or nil
end

-- Returns the job's member in `waiting:QUEUE`, or nil.
local function waiting_member(queue, id)
  local waiting, cursor = key_prefix .. 'waiting:' .. queue, '0'
  repeat
    local result = call('ZSCAN', waiting, cursor, 'MATCH', '*' .. id, 'COUNT', 1000)
    cursor = result[1]
    if result[2][1] then
      return result[2][1]
    end
  until cursor == '0'
end
