-- Searches a part of the history's log, newest first.
--
-- Arguments: `id` or `digest`; the job id or digest; the number of the first segment (empty to start with the tail).
-- Returns the number of the next segment (0 at the end), then the job id, and the time and summary, of each match. An
-- id has at most one match per segment: itself, or else the nearest lower id that differs in the last four digits.
-- uses: common history_segments history_scan
local MAX_BYTES, ID_LENGTH, DIGEST_STEP = 500000, 36, 12
local is_id, wanted, number = next_argument() == 'id', next_argument(), next_number()
local text = is_id and '\t' .. sub(wanted, 1, -5) or ',' .. wanted
local reply = {0}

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

local function matches_in(segment)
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
local function nearest_of(matches)
  local nearest, lowest, highest = nil, 0, tonumber(sub(wanted, -4), 16) or 0
  for _, match in ipairs(matches) do
    local part, has_outcome = tonumber(sub(match[1], -4), 16) or 0, string.find(match[2], '\31%l')
    if has_outcome and lowest <= part and part <= highest then
      nearest, lowest = match, part
    end
  end
  return nearest
end

reply[1] = scan_segments(number, MAX_BYTES, function(segment)
  local matches = is_id and {nearest_of(matches_in(segment))} or matches_in(segment)
  for i = #matches, 1, -1 do
    reply[#reply + 1] = matches[i]
  end
  return matches[1] and matches[1][1] == wanted
end)
return reply
