-- Visits the history's segments, newest first, starting with segment `number` or else with the tail. Stops when `visit`
-- returns true or `max_bytes` have been read. Returns the number of the segment to continue with, or 0 at the end.
local function scan_segments(number, max_bytes, visit)
  local segment, bytes = nil, 0
  if number then
    segment = call('HGET', SEGMENTS, number)
  else
    segment, number = call('GET', TAIL) or '', (call('HGET', SEGMENTS, 'last') or 0) + 1
  end
  while segment and not visit(segment) do
    number, bytes = number - 1, bytes + #segment
    if bytes >= max_bytes then
      return number
    end
    segment = call('HGET', SEGMENTS, number)
  end
  return 0
end
