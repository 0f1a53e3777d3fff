-- Appends the quota key, job id, expiry and limiter name of each unexpired booking in a job's entry.
local function add_turns(found, id, text)
  for line in string.gmatch(text or '', '[^\30]+') do
    local name, key, expires_at = string.match(line, '^(.-)\31(.-)\31.-\31.-\31(.-)$')
    if tonumber(expires_at) > now then
      found[#found + 1] = key
      found[#found + 1] = id
      found[#found + 1] = expires_at
      found[#found + 1] = name
    end
  end
end
