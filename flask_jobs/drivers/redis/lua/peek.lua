-- Checks when queues will have work. Read-only.
--
-- Arguments: count, queues.
-- Returns the seconds until a queue may have work, 0 if one has work now; empty if no time is known.
-- uses: common notify queue_state
local queues, first = next_queues()
for _, queue in ipairs(queues) do
  if has_work(queue) then
    return '0'
  end
  first = math.min(first, next_due(queue))
end
return first < math.huge and to_text(math.max(0, first - now)) or ''
