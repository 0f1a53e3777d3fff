-- Increments an error counter, which expires a fixed time after its creation. Adding 0 only reads it.
--
-- Arguments: key, increment, lifetime of a new counter in seconds.
-- Returns the count, its expiry, and the seconds until then.
-- uses: common full_server
local key, add, seconds = key_prefix .. 'tally:' .. next_argument(), next_number(), next_number()
local count, ends = unpack(call('HMGET', key, 'count', 'until'))
count, ends = tonumber(count or '0'), tonumber(ends or '0')
if ends <= now then
  count, ends = 0, now + seconds
end
if add == 0 then
  return count > 0 and {count, to_text(ends), to_text(ends - now)} or {0, NOW, '0'}
end
allow_when_full()
call('HSET', key, 'count', count + add, 'until', to_text(ends))
call('PEXPIRE', key, string.format('%.0f', math.ceil((ends - now) * 1000) + 60000))
return {count + add, to_text(ends), to_text(ends - now)}
