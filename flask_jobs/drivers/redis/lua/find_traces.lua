-- Reads what is kept about jobs apart from the jobs themselves and their outcomes.
--
-- Arguments: count, job ids.
-- Returns for each job: its failure (or empty), its record (or an empty list), and whether its chain and batch exist.
-- uses: common job_records
local OWNER_SUFFIX, results = '0000', {}
for i = 1, next_number() do
  local id = next_argument()
  local record = load_record(id)
  local workflow = record and record[OWNER] ~= '' and record[OWNER] or sub(id, 1, -5) .. OWNER_SUFFIX
  results[i] = {
    call('HGET', key_prefix .. 'failed', id) or '',
    record or {},
    call('EXISTS', key_prefix .. 'chain:' .. workflow),
    call('EXISTS', key_prefix .. 'batch:' .. workflow),
  }
end
return results
