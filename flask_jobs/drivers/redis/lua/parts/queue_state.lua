-- Determines whether a queue has work, and when it next will.
local function has_work(queue)
  if call('EXISTS', key_prefix .. 'head:' .. queue, key_prefix .. 'ready:' .. queue) > 0 then
    return true
  end
  return call('ZCOUNT', key_prefix .. 'delayed:' .. queue, '-inf', NOW) > 0
end

-- Returns when the next delayed job falls due or the next lease ends.
local function next_due(queue)
  local delayed = call('ZRANGE', key_prefix .. 'delayed:' .. queue, 0, 0, 'WITHSCORES')
  local reserved = call('ZRANGE', key_prefix .. 'reserved:' .. queue, 0, 0, 'WITHSCORES')
  return math.min(tonumber(delayed[2] or '') or math.huge, tonumber(reserved[2] or '') or math.huge)
end

-- Drops groups of queues that have no key of these kinds. One command per group costs far less than one per queue.
local function without_empty(queues, ...)
  local GROUP = 16
  if #queues < GROUP then
    return queues
  end
  local kinds, kept, keys = {...}, {}, {}
  for first = 1, #queues, GROUP do
    local size = math.min(GROUP, #queues - first + 1)
    for _, kind in ipairs(kinds) do
      local prefix = key_prefix .. kind .. ':'
      for i = 1, size do
        keys[i] = prefix .. queues[first + i - 1]
      end
      if call('EXISTS', unpack(keys, 1, size)) > 0 then
        for i = first, first + size - 1 do
          kept[#kept + 1] = queues[i]
        end
        break
      end
    end
  end
  return kept
end

-- Reads a count and queue names. Returns the unpaused queues that may be in use, and when the first pause ends.
local function next_queues()
  local count, queues, resumes = next_number(), {}, math.huge
  local may_be_paused = count == 1 or call('EXISTS', key_prefix .. 'paused') > 0
  for _ = 1, count do
    local queue = next_argument()
    local pause = may_be_paused and paused_until(queue)
    if pause then
      resumes = math.min(resumes, pause)
    else
      queues[#queues + 1] = queue
    end
  end
  return without_empty(queues, 'ready', 'delayed', 'reserved', 'head', 'notify'), resumes
end
