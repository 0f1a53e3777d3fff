-- Pauses a queue.
--
-- Arguments: queue, end of the pause (empty for none).
-- uses: common
local queue, expires_at = next_argument(), parse_time(next_argument())
-- Delete first, so that pausing works even if the server is out of memory.
call('DEL', key_prefix .. 'notify:' .. queue)
call('HSET', key_prefix .. 'paused', queue, expires_at and to_text(expires_at) or '')
return 1
