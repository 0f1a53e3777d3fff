-- Replaces the text of a record. Idempotent, because a client may resend the call.
--
-- Arguments: job id, expected stamp, new stamp, text, seconds to keep the record.
-- Returns 1, or 0 if the record is missing or has a different stamp (fencing token).
-- uses: common full_server job_records
local id, expected, stamp, text, seconds = next_arguments(5)
local record = load_record(id)
if not record or (record[STAMP] ~= expected and record[STAMP] ~= stamp) then
  return 0
end
allow_when_full()
record[STAMP], record[TEXT] = stamp, text
save_record(record)
call('ZADD', RECORDS_UNTIL, to_text(now + seconds), id)
return 1
