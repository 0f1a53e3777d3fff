-- Counts the jobs of a queue: ready (including those whose delay or lease has expired), delayed, reserved, and waiting
-- in partitions.
local function sizes_of(queue)
  local delayed, reserved = key_prefix .. 'delayed:' .. queue, key_prefix .. 'reserved:' .. queue
  local due, expired = call('ZCOUNT', delayed, '-inf', NOW), call('ZCOUNT', reserved, '-inf', NOW)
  local ready = call('LLEN', key_prefix .. 'head:' .. queue) + call('LLEN', key_prefix .. 'ready:' .. queue)
  return {ready + due + expired, call('ZCARD', delayed) - due, call('ZCARD', reserved) - expired,
    call('ZCARD', key_prefix .. 'waiting:' .. queue)}
end
