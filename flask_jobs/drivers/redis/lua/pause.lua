-- Pauses a queue.
--
-- Arguments: queue, end of the pause (empty for none).
-- uses: common
local queue, expires_at = next_argument(), parse_time(next_argument())
-- Deletes first, so that a full server allows the pause.
call('DEL', key_prefix .. 'notify:' .. queue)
call('HSET', key_prefix .. 'paused', queue, expires_at and to_text(expires_at) or '')
return 1
