-- Summarizes a part of the history's log, newest first.
--
-- Arguments: the earliest time; the number of the first segment (empty to start with the tail).
-- Returns the number of the next segment (0 at the end), then the name, queue, outcome, count, and first and last time
-- of each group.
-- uses: common history_segments history_scan
local MAX_BYTES = 100000
local LINE = '\n([%d.]+)\31(%l+)\31%d+\31([^\31\n]*)\31([^\31\n]*)\31([^\n]*)'
local since, number = math.max(next_number(), kept_since), next_number()
local reply, groups = {0}, {}

local function add(at, outcome, name, queue, entries)
  local key = outcome .. SEP .. name .. SEP .. queue
  local group = groups[key]
  if not group then
    group = {name, queue, outcome, 0, at, at}
    groups[key], reply[#reply + 1] = group, group
  end
  group[4] = group[4] + select(2, string.gsub(entries, '\t', ''))
  if tonumber(at) < tonumber(group[5]) then
    group[5] = at
  elseif tonumber(at) > tonumber(group[6]) then
    group[6] = at
  end
end

reply[1] = scan_segments(number, MAX_BYTES, function(current)
  local segment = read_segment(current)
  for at, outcome, name, queue, entries in string.gmatch(segment, LINE) do
    if (tonumber(at) or -1) >= since then
      add(at, outcome, name, queue, entries)
    end
  end
  return #segment, (start_of(segment) or since) < since
end)
return reply
