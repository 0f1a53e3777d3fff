local newest, dropped = unpack(call('HMGET', SEGMENTS, 'last', 'dropped'))
local tail_number, oldest_number = (newest or 0) + 1, (dropped or 0) + 1

local function read_segment(number)
  return (number == tail_number and call('GET', TAIL) or call('HGET', SEGMENTS, number)) or ''
end

-- Visits the numbers of the history's segments, newest first, starting with `first` or else with the tail. `visit`
-- returns how many bytes it has searched, and whether it is done. Returns the number to continue with after
-- `max_bytes`, or 0 at the end.
local function scan_segments(first, max_bytes, visit)
  local total = 0
  for number = first or tail_number, oldest_number, -1 do
    if total >= max_bytes then
      return number
    end
    local bytes, is_done = visit(number)
    if is_done then
      return 0
    end
    total = total + bytes
  end
  return 0
end
