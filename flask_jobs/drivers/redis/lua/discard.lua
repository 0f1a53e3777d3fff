-- Records jobs that were never stored. A stored or failed job with the same id is left alone.
--
-- Arguments: count, then the id, summary and entry of each job (see parts/history.lua).
-- Returns 0.
-- uses: common trimming(history_segments history_filters trimming) history(history)
for _ = 1, next_number() do
  local id, summary, entry = next_arguments(3)
  if call('HEXISTS', JOBS, id) == 0 and call('HEXISTS', key_prefix .. 'failed', id) == 0 then
    history().record(summary, entry)
  end
end
return 0
