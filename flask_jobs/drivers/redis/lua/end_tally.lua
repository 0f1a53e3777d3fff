-- Deletes an error counter.
--
-- Arguments: key.
-- Returns 1 if the counter was live, else 0.
-- uses: common
local key = key_prefix .. 'tally:' .. next_argument()
local ends = tonumber(call('HGET', key, 'until') or '0')
call('DEL', key)
return ends > now and 1 or 0
