-- Stores a chain and pushes its first link. The other links are stored in the chain, by number.
--
-- Arguments: chain id, planned push of `catch` (empty for none), count, planned push of each link.
-- Returns the result of `store_job` for the first link.
-- uses: common trimming(history_segments history_filters trimming) history(history)
-- uses: ended_keys notify unique_keys(unique_keys) partitions(partitions) lines(lines) store_job enqueue
local id, catch, total = next_argument(), next_argument(), next_number()
local key = key_prefix .. 'chain:' .. id
if call('EXISTS', key) == 1 then
  return 0
end
local first = next_argument()
local result = push_job(string.match(first, PLANNED))
if result ~= 1 then
  return result
end
write_queues()
call('HSET', key, 'total', total, 'link', '1', 'job', (string.match(first, PLANNED)), 'created', NOW)
if catch ~= '' then
  call('HSET', key, 'catch', catch)
  history().index_planned(catch)
end
for link = 2, total do
  local planned = next_argument()
  call('HSET', key, link, planned)
  history().index_planned(planned)
end
return result
