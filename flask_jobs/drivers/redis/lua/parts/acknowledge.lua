-- Settling jobs. A reservation is a member (receipt and job id) of the queue's sorted set `reserved`. Removing it first
-- detects stale settlements. It also frees memory, so that the later writes succeed even on a full server.
local stale, number = {}, 0

-- Removes the reservations whose job ids are the next arguments. Returns the ids of the live reservations, and the
-- index and id of each stale reservation.
local function end_reservations(queue, receipt, count)
  local reserved, live, late = key_prefix .. 'reserved:' .. queue, {}, {}
  for i = number, number + count - 1 do
    local id = next_argument()
    -- Remove them one at a time, because ZREM with several members returns only a count.
    if call('ZREM', reserved, receipt .. SEP .. id) == 1 then
      live[#live + 1] = id
    else
      late[#late + 1] = {i, id}
    end
  end
  number = number + count
  return live, late
end

-- `ending` is empty for jobs without a unique key, chain or batch.
local function acknowledge(queue, receipt, ending, line_limit, summary, entries, count)
  local mark, live, late = mark_of('ack', receipt), end_reservations(queue, receipt, count)
  if #live > 0 then
    delete_progress(live)
    remember_ended(live, mark)
    for _, reservation in ipairs(late) do
      local start = string.find(entries, '\t' .. reservation[2], 1, true)
      if start then
        entries = sub(entries, 1, start - 1) .. sub(entries, string.find(entries, '\t', start + 1, true) or #entries + 1)
      end
    end
    history().record(summary, entries)
    if ending == '' then
      call('HDEL', JOBS, unpack(live))
    else
      workflows().end_settled(queue, live, ending, line_limit > 0 and line_limit or nil)
    end
  end
  for _, reservation in ipairs(late) do
    if not was_applied(reservation[2], mark) then
      stale[#stale + 1] = reservation[1]
    end
  end
end

-- Reads the settlement arguments, settles the jobs and returns the reply (see settle.lua).
local function settle()
  for _ = 1, next_number() do
    local queue, receipt, ending, line_limit, summary, entries, count = next_arguments(7)
    acknowledge(queue, receipt, ending, tonumber(line_limit), summary, entries, tonumber(count))
  end
  local count = next_number()
  if count > 0 then
    workflows().release_and_fail(count, number, stale)
  end
  return {stale, opened_workflows and opened_workflows.finish() or {}}
end
