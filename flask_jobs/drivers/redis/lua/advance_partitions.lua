-- Advances partitions that are stalled because a worker of an earlier release finished their head job.
--
-- Arguments: scan cursor.
-- Returns the next cursor, or 0 when the scan is complete.
-- uses: common notify partitions(partitions)
local found = call('HSCAN', key_prefix .. 'partitions', next_argument(), 'COUNT', 200)
for i = 1, #found[2], 2 do
  partitions().advance(found[2][i], string.match(found[2][i + 1], '[^\31]*$'))
end
return found[1]
