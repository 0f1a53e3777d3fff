-- Looks up the states of jobs.
--
-- Arguments: count, job ids.
-- Returns id and state of each job that is stored or has failed.
-- uses: common job_fields
local states, running, is_read = {}, {}, {}

local function is_running(queue, id)
  if not is_read[queue] then
    is_read[queue] = true
    for _, member in ipairs(call('ZRANGEBYSCORE', key_prefix .. 'reserved:' .. queue, '(' .. NOW, '+inf')) do
      running[sub(member, string.find(member, SEP, 1, true) + 1)] = true
    end
  end
  return running[id]
end

for _ = 1, next_number() do
  local id = next_argument()
  local queue = select(4, string.match(call('HGET', JOBS, id) or '', INTACT_JOB))
  if queue then
    states[#states + 1] = {id, is_running(queue, id) and 'running' or 'waiting'}
  elseif call('HEXISTS', key_prefix .. 'failed', id) == 1 then
    states[#states + 1] = {id, 'failed'}
  end
end
return states
