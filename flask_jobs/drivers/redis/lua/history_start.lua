-- Looks up how far back the history reaches.
--
-- Arguments: none.
-- Returns the time; empty if there is no history.
-- uses: common history_segments
local oldest = (call('HGET', SEGMENTS, 'dropped') or 0) + 1
local start = start_of(call('HGET', SEGMENTS, oldest) or call('GET', TAIL))
return start and to_text(math.max(start, kept_since)) or ''
