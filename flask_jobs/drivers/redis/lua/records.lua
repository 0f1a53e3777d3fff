-- Reads a page of the records of a chain or batch.
--
-- Arguments: owner, original id of the previous page's last record, limit.
-- Returns the records, ordered by original id.
-- uses: common job_records
local owner, after, limit = next_arguments(3)
local page = {}
for _, id in ipairs(call('ZRANGEBYLEX', RECORDS_OF .. owner, '(' .. after, '+', 'LIMIT', 0, limit)) do
  page[#page + 1] = find_record(id)
end
return page
