-- Reads batches without their callbacks.
--
-- Arguments: count, batch ids.
-- Returns the fields of each batch in the order below; an empty list for a key of another type.
-- uses: common
local found = {}
for i = 1, next_number() do
  local state = redis.pcall('HMGET', key_prefix .. 'batch:' .. next_argument(), 'name', 'total', 'pending', 'done',
    'failed', 'skipped', 'allow', 'created', 'cancelled', 'finished', 'callbacks', 'open', 'dropped')
  found[i] = state.err and {} or state
end
return found
