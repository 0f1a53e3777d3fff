-- Unique keys. The hash `keys` maps a key's digest to the id of the job that holds it, and to its expiry, if any.
local HOLDERS, unique_keys = key_prefix .. 'keys', {}

-- Returns the job that holds the key, or nil. A job that is no longer stored holds no key.
function unique_keys.holder(digest)
  local id, expires_at = string.match(call('HGET', HOLDERS, digest) or '', '^([^\31]+)\31?(.*)$')
  if id and (tonumber(expires_at) or math.huge) > now and call('HEXISTS', JOBS, id) == 1 then
    return id
  end
end

function unique_keys.take(digest, bound, id)
  local seconds = tonumber(bound)
  call('HSET', HOLDERS, digest, seconds and id .. SEP .. to_text(now + seconds) or id)
end

function unique_keys.give_back(digest, id)
  local hold = call('HGET', HOLDERS, digest)
  if hold and string.match(hold, '^[^\31]*') == id then
    call('HDEL', HOLDERS, digest)
  end
end
