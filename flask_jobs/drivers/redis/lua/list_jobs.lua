-- Lists the jobs of one queue or all queues in the order in which Redis holds them.
--
-- Arguments: the range numbers as a string of digits, a queue or '' for all, limit, '1' for reverse order; then the
-- cursor of the previous page's last job: range number ('' for the first page), queue, score and member.
-- Returns for each job: its cursor (these four values), id, stored job, state, due time or lease expiry, and progress.
-- Damaged jobs are omitted.
-- uses: common job_fields
local RANGES = {
  {kind = 'reserved', state = 'reserved', is_expired = false},
  {kind = 'head', state = 'ready'},
  {kind = 'ready', state = 'ready'},
  {kind = 'delayed', state = 'ready', is_expired = true},
  {kind = 'reserved', state = 'expired', is_expired = true},
  {kind = 'delayed', state = 'delayed', is_expired = false},
  {kind = 'waiting', state = 'waiting'},
}
local range_numbers, only, limit, is_reversed = next_argument(), next_argument(), next_number(), next_argument() == '1'
local last = {range = next_number(), queue = next_argument(), score = next_argument(), member = next_argument()}
local queues = {only}
if only == '' then
  queues = call('SMEMBERS', key_prefix .. 'queues')
  table.sort(queues)
end
local results = {}

-- Returns the first and the last index of a range.
local function bounds(range, key)
  if range.kind == 'head' or range.kind == 'ready' then
    return 0, call('LLEN', key) - 1
  elseif range.is_expired == nil then
    return 0, call('ZCARD', key) - 1
  end
  local over = call('ZCOUNT', key, '-inf', NOW)
  if range.is_expired then
    return 0, over - 1
  end
  return over, call('ZCARD', key) - 1
end

-- Returns the index of the previous page's last job. If that job was removed, the index is fractional.
local function index_of_last(range, key)
  if range.kind == 'head' or range.kind == 'ready' then
    return call('LPOS', key, last.member) or -0.5  -- the jobs before it were popped earlier
  end
  return call('ZRANK', key, last.member) or call('ZCOUNT', key, '-inf', '(' .. last.score) - 0.5
end

local function read(range, key, first, final)
  if range.kind == 'head' or range.kind == 'ready' then
    return call('LRANGE', key, first, final), 1
  end
  return call('ZRANGE', key, first, final, 'WITHSCORES'), 2
end

local function add(number, queue, member, score)
  local range, id = RANGES[number], member
  if range.kind == 'reserved' then
    id = sub(member, string.find(member, SEP, 1, true) + 1)
  elseif range.kind == 'waiting' then
    id = sub(member, 18)
  end
  local value = call('HGET', JOBS, id)
  if is_intact(value, queue) then
    local progress = range.kind == 'reserved' and call('HGET', PROGRESS, id) or ''
    local at = range.kind == 'waiting' and '' or score
    results[#results + 1] = {number, queue, score, member, id, value, range.state, at, progress}
  end
end

local function list(number, queue)
  local range, key = RANGES[number], key_prefix .. RANGES[number].kind .. ':' .. queue
  local first, final = bounds(range, key)
  if number == last.range and queue == last.queue then
    local index = index_of_last(range, key)
    first = is_reversed and first or math.max(first, math.floor(index + 1))
    final = is_reversed and math.min(final, math.ceil(index - 1)) or final
  end
  while first <= final and #results < limit do
    local count = math.min(limit - #results, final - first + 1)
    local start = is_reversed and final - count + 1 or first
    local found, step = read(range, key, start, start + count - 1)
    local from, to = 1, #found - step + 1
    for index = is_reversed and to or from, is_reversed and from or to, is_reversed and -step or step do
      add(number, queue, found[index], step == 2 and found[index + 1] or '')
    end
    first, final = is_reversed and first or first + count, is_reversed and final - count or final
  end
end

for index = 1, #range_numbers do
  local number = tonumber(sub(range_numbers, index, index))
  local is_pending = not last.range or number == last.range or (number < last.range) == is_reversed
  for _, queue in ipairs(is_pending and queues or {}) do
    if number ~= last.range or queue >= last.queue then
      list(number, queue)
    end
    if #results >= limit then
      return results
    end
  end
end
return results
