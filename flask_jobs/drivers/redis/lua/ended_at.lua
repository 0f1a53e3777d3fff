-- Looks up when a job finished.
--
-- Arguments: job id.
-- Returns the time; empty if the id is unknown or no longer remembered.
-- uses: common ended_keys
local id = next_argument()
local value = call('HGET', ended_key(id), ended_field(id))
local expires_at = value and struct.unpack('>I6', value, 5) / 1000 or 0
return expires_at > now and to_text(expires_at - remember_ids) or ''
