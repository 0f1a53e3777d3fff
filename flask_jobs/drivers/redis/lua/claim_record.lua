-- Claims a reserved job's record by giving it a new fencing token (`stamp`).
--
-- Arguments: queue, reserved member, job id, id of the job that it retries (else its own), owner, stamp, seconds to
-- keep a new record (empty to skip creating one).
-- Returns the record; an empty list if there is none or the reservation is stale.
-- uses: common full_server job_records
local queue, member, id, origin, owner, stamp, seconds = next_arguments(7)
if not call('ZSCORE', key_prefix .. 'reserved:' .. queue, member) then
  return {}
end
allow_when_full()
if origin ~= id then
  move_record(origin, id)
end
local record = load_record(id)
if record then
  record[STAMP] = stamp
  save_record(record)
elseif seconds ~= '' then
  record = {id, origin, owner, stamp, ''}
  add_record(record, to_text(now + seconds))
end
return record or {}
