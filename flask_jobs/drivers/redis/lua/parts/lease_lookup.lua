-- Returns when the job's lease expires and its member in `reserved:QUEUE`, or nil. Reads each queue's leases once.
local leases_by_queue = {}
local function lease_of(queue, id)
  local leases = leases_by_queue[queue]
  if not leases then
    leases = {expiry = {}, member = {}}
    local members = call('ZRANGE', key_prefix .. 'reserved:' .. queue, 0, -1, 'WITHSCORES')
    for i = 1, #members, 2 do
      local job_id = sub(members[i], (string.find(members[i], SEP, 1, true) or 0) + 1)
      leases.member[job_id] = members[i]
      leases.expiry[job_id] = members[i + 1]
    end
    leases_by_queue[queue] = leases
  end
  return leases.expiry[id], leases.member[id]
end
