-- Finds when rate limits have capacity. Mirrors flask_jobs/driver/rate_limits.py step by step.
local SCAN_CHUNK_SIZE, HOPS = 100, 50

local function integer_text(number)
  return string.format('%.0f', number)
end

local function slice_at(quota, at)
  local number = math.floor(at / quota.length)
  if (number + 1) * quota.length <= at then
    return number + 1
  end
  if number * quota.length > at then
    return number - 1
  end
  return number
end

local function load_usage(quota)
  local current = slice_at(quota, now)
  local amount, frontier, last = unpack(call('HMGET', key_prefix .. 'limit:' .. quota.key, 'amount', 'frontier', 'last'))
  -- The stored frontier is valid for one amount only, and the application may change the amount at any time.
  local is_known = amount and tonumber(amount) == quota.amount
  return {
    quota = quota,
    frontier = math.max(current, is_known and tonumber(frontier) or current),
    last = tonumber(last or '') or current - quota.span,
    from = 0,
    to = -1,
    taken = {},
  }
end

local function read_slices(usage, first, last)
  usage.from, usage.to, usage.taken = first, last, {}
  local slices = key_prefix .. 'slices:' .. usage.quota.key
  for _, member in ipairs(call('ZRANGEBYSCORE', slices, integer_text(first), integer_text(last))) do
    local number, taken = string.match(member, '^(-?%d+):(%d+)$')
    usage.taken[tonumber(number)] = tonumber(taken)
  end
end

local function has_room(usage, number)
  local span = usage.quota.span
  local first, last = number - span + 1, number + span - 1
  if first < usage.from or last > usage.to then
    read_slices(usage, first, last + SCAN_CHUNK_SIZE - 1)
  end
  for from = first, number do
    local sum = 0
    for index = from, from + span - 1 do
      sum = sum + (usage.taken[index] or 0)
    end
    if sum >= usage.quota.amount then
      return false
    end
  end
  return true
end

local function after_last(usage, number)
  return math.max(number, usage.last + usage.quota.span)
end

local function next_room(usage, at)
  local quota = usage.quota
  local requested = slice_at(quota, at)
  local first = math.max(requested, usage.frontier)
  local is_at_frontier = first == usage.frontier
  for number = first, first + SCAN_CHUNK_SIZE - 1 do
    if has_room(usage, number) then
      if is_at_frontier then
        usage.frontier = number
      end
      return number == requested and at or number * quota.length
    end
  end
  if is_at_frontier then
    usage.frontier = first + SCAN_CHUNK_SIZE
  end
  return after_last(usage, requested) * quota.length
end

local function earliest(usages)
  local at, blocker = now, nil
  local function move(index, room)
    if room > at then
      at, blocker = room, index
    end
  end
  for _ = 1, HOPS do
    local before = at
    for index, usage in ipairs(usages) do
      move(index, next_room(usage, at))
    end
    if at == before then
      return at, blocker
    end
  end
  for index, usage in ipairs(usages) do
    move(index, after_last(usage, slice_at(usage.quota, at)) * usage.quota.length)
  end
  return at, blocker
end
