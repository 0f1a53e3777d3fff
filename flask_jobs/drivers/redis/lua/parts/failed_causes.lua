-- The causes of failed jobs: for each cause a sorted set of ids by position, and one hash with the cause of each id.
-- Workers of an earlier release delete failed jobs but not their entries here, so an id may be stale.
local CAUSES, CAUSE_OF = key_prefix .. 'failed:causes', key_prefix .. 'failed:cause_of'

local function cause_index(cause)
  return key_prefix .. 'failed:cause:' .. cause
end

local function forget_cause(id)
  local cause = call('HGET', CAUSE_OF, id)
  if cause then
    call('HDEL', CAUSE_OF, id)
    call('ZREM', cause_index(cause), id)
  end
end
