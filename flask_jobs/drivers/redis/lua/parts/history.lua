-- The job history: an index of the jobs in the store, and a log of those that have left it.
--
-- A member of the index is a digest followed by a job id. A line of the log is a newline, the time, a summary, and one
-- entry per job. The summary is the outcome, attempts, name, queue and id of the retry. An entry is a tab, the job id,
-- and each digest after a comma. Writes ignore errors, because a script that stopped halfway could lose a job.
local history = {}
local REFS, TAIL = key_prefix .. 'refs', key_prefix .. 'history:tail'
local ID_LENGTH, DIGEST_STEP = 36, 12

-- Adds the entries to the index with ZADD, or removes them with ZREM. Returns the number of members.
local function update_index(command, entries, score)
  local arguments, count, start = {}, 0, 1
  while start < #entries do
    local following = string.find(entries, '\t', start + 1, true) or #entries + 1
    local id = sub(entries, start + 1, start + ID_LENGTH)
    for comma = start + ID_LENGTH + 1, following - 1, DIGEST_STEP do
      arguments[#arguments + 1] = score
      arguments[#arguments + 1] = sub(entries, comma + 1, comma + DIGEST_STEP - 1) .. id
      count = count + 1
    end
    start = following
  end
  -- Lua cannot unpack more than about 8,000 values.
  for first = 1, #arguments, 4000 do
    redis.pcall(command, REFS, unpack(arguments, first, math.min(first + 3999, #arguments)))
  end
  return count
end

-- Trims the history whenever a size grows past a multiple of `step`, so that no writer needs a timer or a round trip.
local function trim_at_step(size, added, step, members)
  if type(size) == 'number' and size % step < added then
    pcall(trimming().trim, members)
  end
end

-- Returns a job's entry, given any text that ends with a separator and its body. See `outcome_format.py` for the rules.
function history.entry(id, value)
  if #id ~= ID_LENGTH or string.find(id, '\t', 1, true) or string.find(id, '\n', 1, true) then
    return ''
  end
  local _, quote = string.find(value, BEFORE_DIGESTS, 1, true)
  local digests = quote and string.match(value, '^([%w+/,]+)"', quote + 1)
  if digests and (#digests + 1) % DIGEST_STEP == 0 and #digests < 200 * DIGEST_STEP then
    return '\t' .. id .. ',' .. digests
  end
  return '\t' .. id
end

-- Indexes jobs. They must be stored already, or the trimming would take them for ended.
function history.index(entries)
  local count = history_limits ~= '' and update_index('ZADD', entries, '0') or 0
  if count > 0 then
    trim_at_step(redis.pcall('ZCARD', REFS), count, 64, count)
  end
end

function history.index_planned(planned)
  history.index(history.entry(sub(planned, 1, ID_LENGTH), planned))
end

-- Moves jobs with the same summary from the index to the log.
function history.record(summary, entries)
  if history_limits == '' or entries == '' then
    return
  end
  if string.find(entries, ',', 1, true) then
    update_index('ZREM', entries)
  end
  local line = '\n' .. NOW .. SEP .. summary .. entries
  local step = math.min(4096, 5 * string.match(history_limits, '^%d+'))
  trim_at_step(redis.pcall('APPEND', TAIL, line), #line, step, 0)
end

-- Records the outcome of one job, given its stored value, which may be damaged or missing.
function history.record_job(id, outcome, value, retried_as)
  local attempts, name, queue = string.match(value or '', '^(%d+)\31%d+\31%d+\31%d+\31([^\31]*)\31([^\31]*)\31')
  local summary = table.concat({outcome, attempts or '0', name or '', queue or '', retried_as or ''}, SEP)
  history.record((string.gsub(summary, '[\t\n]', ' ')), history.entry(id, value or ''))
end

-- Records the outcome of a link or callback that was never queued, given its planned push, which may be missing.
function history.record_planned(planned, outcome)
  local pattern = '^([^\31]*)\31([^\31]*)\31[^\31]*\31[^\31]*\31[^\31]*\31([^\31]*)\31(.*)$'
  local id, queue, name, rest = string.match(planned or '', pattern)
  if id then
    history.record_job(id, outcome, table.concat({0, 0, 0, 0, name, queue, rest}, SEP))
  end
end
