-- Keeps the history within its limits.
local trimming = {}
local REFS = key_prefix .. 'refs'
local SEGMENT_BYTES, DROPPED_AT_ONCE, SAMPLE_SIZE, MIN_CHECKS = 28000, 64, 8, 256
local ROLES = {'then', 'catch', 'finally'}

local function is_planned(id)
  local workflow, number = sub(id, 1, -5) .. '0000', tonumber(sub(id, -4), 16) or 0
  if redis.pcall('HEXISTS', key_prefix .. 'chain:' .. workflow, number == 0xffff and 'catch' or number) == 1 then
    return true
  end
  return ROLES[number]
    and redis.pcall('HEXISTS', key_prefix .. 'batch:' .. workflow, ROLES[number]) == 1
    and not call('ZSCORE', key_prefix .. 'batches:over', workflow)
end

-- Links and callbacks that never ran, and jobs that an earlier release has ended, are left behind in the index. This
-- moves them to the log, without an outcome. It samples the index for as long as it finds any.
local function sweep_index(max_checks)
  for _ = 1, max_checks, SAMPLE_SIZE do
    local entries = ''
    for _, member in ipairs(call('ZRANDMEMBER', REFS, SAMPLE_SIZE) or {}) do
      local id = sub(member, 12)
      if call('HEXISTS', JOBS, id) == 0 and call('HEXISTS', key_prefix .. 'failed', id) == 0 and not is_planned(id) then
        call('ZREM', REFS, member)
        entries = entries .. '\t' .. id .. ',' .. sub(member, 1, 11)
      end
    end
    if entries == '' then
      return
    end
    call('APPEND', TAIL, '\n' .. NOW .. SEP .. entries)
  end
end

local function cut_tail()
  if call('STRLEN', TAIL) < math.min(SEGMENT_BYTES, 5 * max_history) then
    return
  end
  local segment, number = call('GET', TAIL), call('HINCRBY', SEGMENTS, 'last', 1)
  local ids, id_count = build_filter(segment, ID_FILTER)
  local digests, digest_count = build_filter(segment, DIGEST_FILTER)
  local size = math.max(id_count, digest_count)
  call('HSET', SEGMENTS, number, segment, 'about:' .. number, size .. ' ' .. NOW)
  call('HSET', SEGMENTS, ID_FILTER.field .. number, ids, DIGEST_FILTER.field .. number, digests)
  call('HINCRBY', SEGMENTS, 'size', size)
  call('DEL', TAIL)
end

local function drop_oldest()
  local dropped, total = unpack(call('HMGET', SEGMENTS, 'dropped', 'size'))
  local number = (dropped or 0) + 1
  local size, ended = string.match(call('HGET', SEGMENTS, 'about:' .. number) or '', '(%d+) (.+)')
  if not size then
    return false
  end
  local is_surplus = total - size >= tonumber(max_history)
  if tonumber(ended) > (is_surplus and now - remember_ids or kept_since) then
    return false
  end
  call('HDEL', SEGMENTS, number, 'about:' .. number)
  call('HSET', SEGMENTS, 'dropped', number, 'size', total - size)
  -- Version 0.4 leaves the filters behind when it drops a segment.
  while call('HDEL', SEGMENTS, ID_FILTER.field .. number, DIGEST_FILTER.field .. number) > 0 do
    number = number - 1
  end
  return true
end

-- `indexed` is the number of members that the caller has just added to the index.
function trimming.trim(indexed)
  pcall(sweep_index, MIN_CHECKS + 2 * indexed)
  cut_tail()
  for _ = 1, DROPPED_AT_ONCE do
    if not drop_oldest() then
      return
    end
  end
end
