-- Cancels a link or callback that is not queued yet. The chain of a link then ends with the link before it.
--
-- Arguments: job id, id of its workflow, its number in the workflow.
-- Returns 1 if the job was planned, else 0.
-- uses: common trimming(history_segments history_filters trimming) history(history)
local id, workflow, link = next_argument(), next_argument(), next_number()
local chain, batch = key_prefix .. 'chain:' .. workflow, key_prefix .. 'batch:' .. workflow

local function cancel(key, field)
  local planned = call('HGET', key, field) or ''
  if sub(planned, 1, #id + 1) ~= id .. SEP then
    return false
  end
  call('HDEL', key, field)
  history().record_planned(planned, 'cancelled')
  return true
end

if cancel(chain, link) then
  for later = link + 1, tonumber(call('HGET', chain, 'total')) or 0 do
    call('HDEL', chain, later)
  end
  call('HSET', chain, 'total', link - 1)
  return 1
end
if cancel(batch, 'then') or cancel(batch, 'finally') then
  call('HINCRBY', batch, 'dropped', 1)
  return 1
end
return (cancel(chain, 'catch') or cancel(batch, 'catch')) and 1 or 0
