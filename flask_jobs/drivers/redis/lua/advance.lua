-- Advances schedules. Each step rewrites a note and pushes a job, if the note has the expected text.
--
-- Arguments: count, then for each step:
--   the note's kind, key, timestamp, lifetime in seconds and text
--   whether the note must exist, and its expected text
--   the text to write if another job holds the unique key
--   whether there is a job, then its id, queue, front flag, due time (empty for now), deadline, job name, rest of the
--     stored job
-- Returns for each step: -1 if the note differs, else the result of `store_job`, or 1 without a job.
-- uses: common trimming(history_segments history_filters trimming) history(history)
-- uses: ended_keys notify unique_keys(unique_keys) partitions(partitions) lines(lines) store_job enqueue notes
local results = {}

local function is_expected(kind, key, has_note, before)
  local note = call('HGET', NOTES .. kind, key)
  if not is_live(note) then
    return has_note == ''
  end
  return has_note ~= '' and string.match(note, '^[^\31]*\31[^\31]*\31(.*)$') == before
end

for i = 1, next_number() do
  local kind, key, at, seconds, text, has_note, before, if_held, has_job = next_arguments(9)
  local job = has_job ~= '' and {next_arguments(7)}
  if is_expected(kind, key, has_note, before) then
    results[i] = job and push_job(unpack(job)) or 1
    write_note(kind, key, parse_time(at), tonumber(seconds), type(results[i]) == 'string' and if_held or text)
  else
    results[i] = -1
  end
end
write_queues()
return results
