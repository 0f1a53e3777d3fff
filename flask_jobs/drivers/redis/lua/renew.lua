-- Extends the leases of reserved jobs.
--
-- Arguments: count, then queue and reserved member of each.
-- Returns the indexes of the reservations whose lease was lost.
-- uses: common
local lost = {}
for i = 1, next_number() do
  local reserved, member = key_prefix .. 'reserved:' .. next_argument(), next_argument()
  local lease = call('ZSCORE', reserved, member)
  if lease and tonumber(lease) > now then
    -- Remove the member first, so that the script can run even if the server is out of memory.
    call('ZREM', reserved, member)
    -- The leases expire a microsecond apart, to preserve the pop order.
    call('ZADD', reserved, to_text(now + retry_after + (i - 1) / 1000000), member)
  else
    lost[#lost + 1] = i - 1
  end
end
return lost
