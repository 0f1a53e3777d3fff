-- Searches a part of the history's log, newest first.
--
-- Arguments: `digest`, `id` or `nearest`; the number of the first segment (empty to start with the tail); count, digests
-- or job ids.
-- Returns the number of the next segment (0 at the end), then the job id, and the time and summary, of each match. An
-- id is searched until it is found. Until then, `nearest` also matches, in each segment, the nearest lower id that
-- differs in the last four digits.
-- uses: common history_segments history_filters history_scan
local MAX_BYTES, ID_LENGTH, DIGEST_STEP = 500000, 36, 12
local kind, number = next_argument(), next_number()
local is_id = kind ~= 'digest'
local filter_kind = is_id and ID_FILTER or DIGEST_FILTER
local reply, fingerprints = {0}, {}
for _ = 1, next_number() do
  local wanted = next_argument()
  fingerprints[wanted] = fingerprint(wanted, filter_kind.offset)
end

-- Returns the id of the entry in which the text was found, or nil if it was found in a job's name.
local function id_at(segment, at)
  if not is_id then
    while at > DIGEST_STEP and sub(segment, at - DIGEST_STEP, at - DIGEST_STEP) == ',' do
      at = at - DIGEST_STEP
    end
    at = at - ID_LENGTH - 1
  end
  return at > 0 and sub(segment, at, at) == '\t' and sub(segment, at + 1, at + ID_LENGTH)
end

local function matches_in(segment, wanted)
  local text = filter_kind.marker .. (kind == 'nearest' and sub(wanted, 1, -5) or wanted)
  local matches, line, next_line = {}, 1, 1
  local at = string.find(segment, text, 1, true)
  while at do
    while next_line < at do
      line, next_line = next_line, string.find(segment, '\n', next_line + 1, true) or math.huge
    end
    local id, head = id_at(segment, at), string.match(segment, '^[^\t]*', line)
    if id and (start_of(head) or 0) >= kept_since then
      matches[#matches + 1] = {id, sub(head, 2)}
    end
    at = string.find(segment, text, at + 1, true)
  end
  return matches
end

-- Compares numbers, because the order of strings depends on the server's locale.
local function nearest_of(matches, wanted)
  local nearest, lowest, highest = nil, 0, tonumber(sub(wanted, -4), 16) or 0
  for _, match in ipairs(matches) do
    local part, has_outcome = tonumber(sub(match[1], -4), 16) or 0, string.find(match[2], '\31%l')
    if has_outcome and lowest <= part and part <= highest then
      nearest, lowest = match, part
    end
  end
  return nearest
end

local function search(segment, wanted)
  local matches = matches_in(segment, wanted)
  matches = is_id and {nearest_of(matches, wanted)} or matches
  for i = #matches, 1, -1 do
    reply[#reply + 1] = matches[i]
  end
  if matches[1] and matches[1][1] == wanted then
    fingerprints[wanted] = nil
  end
end

reply[1] = scan_segments(number, MAX_BYTES, function(current)
  local filter, segment, bytes = call('HGET', SEGMENTS, filter_kind.field .. current), nil, 0
  for wanted, expected in pairs(fingerprints) do
    bytes = bytes + #(filter or '')
    if not filter or string.find(filter, expected, 1, true) then
      segment = segment or read_segment(current)
      bytes = bytes + #segment
      search(segment, wanted)
    end
  end
  return bytes, next(fingerprints) == nil
end)
return reply
