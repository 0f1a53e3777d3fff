-- The log of the history (see history.lua) grows at its tail, which is cut into numbered segments. The hash of segments
-- also has `about:NUMBER` (size and end time), the numbers of the `last` and the last `dropped` one, and the total `size`.
local SEGMENTS, TAIL = key_prefix .. 'history', key_prefix .. 'history:tail'
local max_history, keep_history = string.match(history_limits, '(%d+) (.+)')
local kept_since = now - math.max(keep_history, remember_ids)

local function start_of(segment)
  return tonumber(string.match(segment or '', '^\n([^\31]*)') or '')
end
