-- Waking workers. Idle workers block on the lists `notify:QUEUE`. The list is non-empty whenever its queue has work and
-- no worker is awake for it. A worker that finds the queue empty deletes the list, to avoid spurious wake-ups.
local WAKES = 32
-- A list element signals either available work or a new earliest due time.
local WORK, DUE = 'work', 'due'

-- Returns the time at which the queue's pause ends, or nil if the queue is not paused.
local function paused_until(queue)
  local expires_at = call('HGET', key_prefix .. 'paused', queue)
  expires_at = expires_at == '' and math.huge or tonumber(expires_at or '')
  return expires_at and expires_at > now and expires_at or nil
end

local function wake(queue, jobs, what)
  local list = key_prefix .. 'notify:' .. queue
  local missing = math.min(jobs, WAKES) - call('LLEN', list)
  if missing > 0 and not paused_until(queue) then
    local elements = {}
    for i = 1, missing do
      elements[i] = what or WORK
    end
    call('RPUSH', list, unpack(elements))
  end
end

-- Wakes one worker if this is the queue's earliest due time, so that the worker can shorten its wait.
local function wake_for_due(queue, due)
  local head = call('ZRANGE', key_prefix .. 'delayed:' .. queue, 0, 0, 'WITHSCORES')
  if head[2] and tonumber(head[2]) >= due then
    wake(queue, 1, DUE)
  end
end
