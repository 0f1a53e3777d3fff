-- Lists paused queues, and deletes expired pauses.
--
-- Returns each queue, followed by the end of its pause.
-- uses: common
local found, pauses = {}, call('HGETALL', key_prefix .. 'paused')
for i = 1, #pauses, 2 do
  local expires_at = tonumber(pauses[i + 1])
  if expires_at and expires_at <= now then
    call('HDEL', key_prefix .. 'paused', pauses[i])
  else
    found[#found + 1] = pauses[i]
    found[#found + 1] = pauses[i + 1]
  end
end
return found
