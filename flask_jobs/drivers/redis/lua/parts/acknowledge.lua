-- Settling. A reservation is a member of the queue's sorted set `reserved`, and consists of receipt and job id. It is
-- removed first: that detects stale settlements, and frees memory, so that a full server allows the writes that follow.
local stale, number = {}, 0

-- Ends the reservations whose job ids are the next arguments. Returns the ids of the live ones, and the index and id of
-- each stale one.
local function end_reservations(queue, receipt, count)
  local reserved, live, late = key_prefix .. 'reserved:' .. queue, {}, {}
  for i = number, number + count - 1 do
    local id = next_argument()
    -- One at a time, because ZREM returns only a count for several members.
    if call('ZREM', reserved, receipt .. SEP .. id) == 1 then
      live[#live + 1] = id
    else
      late[#late + 1] = {i, id}
    end
  end
  number = number + count
  return live, late
end

-- `ending` is empty for jobs without ties.
local function acknowledge(queue, receipt, ending, count)
  local mark, live, late = mark_of('ack', receipt), end_reservations(queue, receipt, count)
  if #live > 0 then
    delete_progress(live)
    remember_ended(live, mark)
    if ending == '' then
      call('HDEL', JOBS, unpack(live))
    else
      workflows().end_settled(queue, live, ending)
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
    acknowledge(next_argument(), next_argument(), next_argument(), next_number())
  end
  local count = next_number()
  if count > 0 then
    workflows().release_and_fail(count, number, stale)
  end
  return {stale, opened_workflows and opened_workflows.finish() or {}}
end
