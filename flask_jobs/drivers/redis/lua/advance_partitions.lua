-- Advances partitions and lines that are stalled because a worker of an earlier release finished a head job.
--
-- Arguments: scan cursor.
-- Returns the next cursor, or 0 when the scan is complete.
-- uses: common notify partitions(partitions) lines(lines)
local found = call('HSCAN', key_prefix .. 'partitions', next_argument(), 'COUNT', 200)
for i = 1, #found[2], 2 do
  local number, id, queue = found[2][i], string.match(found[2][i + 1], '^([^\31]*).-([^\31]*)$')
  if is_line(number) then
    -- An earlier release may have left a gap among the heads, and the line does not see the heads after a gap.
    if call('HEXISTS', JOBS, id) == 0 then
      call('HDEL', key_prefix .. 'partitions', number)
    end
    lines().touch(string.format('%.0f', number - number % 1024), queue)
  else
    partitions().advance(number, queue)
  end
end
if opened_lines then
  opened_lines.advance()
end
return found[1]
