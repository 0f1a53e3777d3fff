-- Batch members, which arrive in chunks. The batch stays open from the first chunk to the last. A field in the batch
-- holds the deadline (empty for the initial push, which has none).

-- Discards the arguments of `add_members`. Returns 0 for each member.
function workflows.discard_members()
  next_arguments(2)
  local results = {}
  for i = 1, next_number() do
    results[i] = 0
  end
  return results
end

local function hold_open(batch, opener, expires_at, is_last)
  local mark = OPENED_BY .. opener
  if is_last then
    batch.open = batch.open - call('HDEL', batch.key, mark)
  else
    batch.open = batch.open + call('HSET', batch.key, mark, expires_at)
  end
end

-- Pushes a chunk of members from the next arguments: push id, whether this is the last chunk, jobs (see `read_jobs`). A
-- member whose unique key is held is skipped. Its id is remembered, so that it is counted only once.
function workflows.add_members(batch, expires_at)
  local opener, is_last = next_argument(), next_argument() ~= ''
  local ids, results, values = push_jobs()
  for i, result in ipairs(results) do
    if result == 1 then
      batch.pending, batch.total = batch.pending + 1, batch.total + 1
    elseif result ~= 0 then
      batch.skipped, batch.total = batch.skipped + 1, batch.total + 1
      remember_ended({ids[i]}, mark_of('skip', ''))
      history().record_job(ids[i], 'skipped', values[i])
    end
  end
  hold_open(batch, opener, expires_at, is_last)
  return results
end
