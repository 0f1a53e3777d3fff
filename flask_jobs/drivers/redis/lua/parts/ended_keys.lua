-- Names of the hashes that remember finished jobs: which ids are used, and which settlements were applied.
--
-- At 20,000 jobs a second there are 72 million ids an hour, so storage must be compact. Ids created within the same 16
-- ms share a few small hashes, which the server packs into one block each (such jobs usually finish together, too). The
-- hash name includes the id's counter, so that a hash has at most sixteen ids per millisecond. The field is the rest of
-- the id. The value is a fingerprint of the settlement, and the id's expiry in milliseconds.
local function ended_key(id)
  return key_prefix .. 'ended:' .. sub(id, 1, 12) .. sub(id, 16, 17)
end

-- Minimizes string operations, because the server allocates each new string.
local function ended_field(id)
  local a, b = tonumber(sub(id, 10, 13), 16), tonumber(sub(id, 15, 18), 16)
  local c, d = tonumber(sub(id, 20, 23), 16), tonumber(sub(id, 25, 36), 16)
  if #id == 36 and a and b and c and d then
    return struct.pack('>I2I2I2I6', a, b, c, d)
  end
  return id
end
