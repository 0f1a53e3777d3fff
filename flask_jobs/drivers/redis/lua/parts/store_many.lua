-- Storing jobs in bulk.

-- Reads jobs from the next arguments: their number, then groups. A group is queue, front flag, due time, deadline, job
-- name, number of jobs, then id and rest of each job.
local function read_jobs()
  local ids, rests, groups = {}, {}, {}
  local total = next_number()
  while #ids < total do
    local group = {next_arguments(5)}
    for _ = 1, next_number() do
      local i = #ids + 1
      ids[i], rests[i], groups[i] = next_argument(), next_argument(), group
    end
  end
  return ids, rests, groups
end

-- Finds which ids are in use, or belong to finished or failed jobs.
local function known_ids(ids)
  local known, exists = {}, {}
  for _, id in ipairs(ids) do
    local key = ended_key(id)
    if exists[key] == nil then
      exists[key] = call('EXISTS', key) == 1
    end
    known[id] = exists[key] and is_id_used(id)
  end
  local stored = call('HMGET', JOBS, unpack(ids))
  local failed = call('EXISTS', FAILURES) == 1 and call('ZMSCORE', FAILURES, unpack(ids)) or {}
  for i, id in ipairs(ids) do
    known[id] = known[id] or stored[i] or failed[i]
  end
  return known
end

-- Stores the jobs in the next arguments. Returns their ids, and the results and values of `store_job`. Jobs without a
-- unique key are written together.
local function push_jobs()
  local ids, rests, groups = read_jobs()
  if #ids == 0 then
    return ids, {}
  end
  local known = known_ids(ids)
  local results, entries, group, head = {}, {}, nil, nil
  local values, indexed = {}, {}
  for i, id in ipairs(ids) do
    local rest = rests[i]
    if groups[i] ~= group then
      group = groups[i]
      head = first_fields(group[1], group[4], group[5])
    end
    if known[id] then
      results[i] = 0
    elseif unique_key_in(rest) then
      results[i], values[i] = push_job(id, group[1], group[2], group[3], group[4], group[5], rest)
      known[id] = results[i] == 1
    else
      results[i], known[id] = 1, true
      entries[#entries + 1], entries[#entries + 2] = id, head .. rest
      add_to_queue(id, group[1], group[2], group[3], rest)
      if string.find(rest, BEFORE_DIGESTS, 1, true) then
        indexed[#indexed + 1] = history().entry(id, rest)
      end
    end
  end
  if #entries > 0 then
    call('HSET', JOBS, unpack(entries))
  end
  if #indexed > 0 then
    history().index(table.concat(indexed))
  end
  return ids, results, values
end
