-- Counts the jobs of several queues, and finds the oldest due job of each.
--
-- Arguments: count, queues.
-- Returns for each queue how many jobs are ready, delayed, reserved, and waiting for their partitions, and for how many
-- seconds the oldest one has been due; 0 if none is due.
-- uses: common job_fields sizes
local function due_since(queue)
  local since = now
  -- The oldest job is the last one in `head`, which grows at the front, or the first one in `ready`.
  for list, index in pairs({head = -1, ready = 0}) do
    local id = call('LINDEX', key_prefix .. list .. ':' .. queue, index)
    local value = id and call('HGET', JOBS, id)
    since = math.min(since, tonumber(value and fields_of(value)[PUSHED] or '') or now)
  end
  for _, kind in ipairs({'delayed', 'reserved'}) do
    local first = call('ZRANGE', key_prefix .. kind .. ':' .. queue, 0, 0, 'WITHSCORES')
    since = math.min(since, tonumber(first[2] or '') or now)
  end
  return since
end

local levels = {}
for index = 1, next_number() do
  local queue = next_argument()
  levels[index] = {sizes_of(queue), to_text(now - due_since(queue))}
end
return levels
