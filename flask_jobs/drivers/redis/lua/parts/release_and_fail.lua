-- Releases or fails `count` jobs; `number` is the index of the first. Adds the indexes of stale settlements to `stale`.
--
-- Arguments of a release: 'release', queue, receipt, job id, due time, new ties if the job joins a line, four
-- counters, history.
-- Arguments of a failure: 'fail', queue, receipt, job id, error, four counters, history.
function workflows.release_and_fail(count, number, stale)
  -- Remembers a settlement of a job that stays stored. Uses a separate field, because the job id is still in use.
  local function remember_settlement(id, mark)
    local key = ended_key(id)
    call('HSET', key, ended_field(id) .. mark, '')
    expire_ended(key)
  end

  -- Ends the reservation and returns the job's fields. Returns nil if the settlement is stale or already applied, or if
  -- the job is damaged.
  local function end_reservation(queue, receipt, id, mark)
    number = number + 1
    if call('ZREM', key_prefix .. 'reserved:' .. queue, receipt .. SEP .. id) == 0 then
      if not was_applied(id, mark) then
        stale[#stale + 1] = number - 1
      end
      return nil
    end
    delete_progress({id})
    local value = call('HGET', JOBS, id)
    if not is_intact(value, queue) then
      workflows.fail_damaged(id, queue, value)
      return nil
    end
    return fields_of(value)
  end

  local function update_counters(fields)
    for i = 1, 4 do
      fields[i] = next_argument()
    end
    fields[HISTORY] = next_argument()
    return fields
  end

  local function release()
    local queue, receipt, id, due = next_argument(), next_argument(), next_argument(), parse_time(next_argument())
    local ties, mark = next_argument(), mark_of('release', receipt)
    require_type('delayed', queue)
    local fields = end_reservation(queue, receipt, id, mark)
    if not fields then
      update_counters({})
      return
    end
    local left = string.match(fields[TIES], PARTITION_PATTERN)
    if left and is_line(left) then
      lines().touch(left, queue, nil, id)
    end
    fields[TIES] = ties ~= '' and ties or fields[TIES]
    call('HSET', JOBS, id, value_of(update_counters(fields)))
    remember_settlement(id, mark)
    if ties ~= '' then
      local line = string.match(ties, PARTITION_PATTERN)
      lines().join(id, queue, line, fields[PUSHED], due)
      lines().touch(line, queue, lines().limit_in(ties))
      return
    end
    call('ZADD', key_prefix .. 'delayed:' .. queue, to_text(due), id)
    if due <= now then
      wake(queue, 1)
    else
      wake_for_due(queue, due)
    end
  end

  local function fail()
    local queue, receipt, id, error = next_arguments(4)
    local mark = mark_of('fail', receipt)
    call('HLEN', FAILED)
    local fields = end_reservation(queue, receipt, id, mark)
    if not fields then
      update_counters({})
      return
    end
    call('HDEL', JOBS, id)
    store_failed(id, update_counters(fields), error)
    give_back(id)
    remember_ended({id}, mark)
    if fields[TIES] ~= '' then
      workflows.job_ended(id, queue, fields[ORIGIN], fields[TIES], 'failed')
    end
  end

  for _ = 1, count do
    if next_argument() == 'release' then
      release()
    else
      fail()
    end
  end
end
