-- Resumes a paused queue and wakes its workers.
--
-- Arguments: queue.
-- Returns 1 if the queue was paused, else 0.
-- uses: common notify queue_state
local queue = next_argument()
local expires_at = paused_until(queue)
call('HDEL', key_prefix .. 'paused', queue)
if has_work(queue) then
  wake(queue, WAKES)
end
return expires_at and 1 or 0
