-- The prelude of every script. KEYS[1] is the connection's key prefix, whose hash tag selects the Cluster slot. All
-- scripts share the first four arguments: the current time (empty to use the server's clock), how long the ids of
-- finished jobs are remembered, the lease duration, both in seconds, and the history's maximum size and age (empty if
-- it is off). The script's own arguments follow.
local SEP, LINE_SEP = '\31', '\30'
local BEFORE_DIGESTS = '\31{"refs":"'
local call, sub = redis.call, string.sub
local key_prefix = KEYS[1]
local JOBS, PROGRESS = key_prefix .. 'jobs', key_prefix .. 'progress'
local position = 0

local function next_argument()
  position = position + 1
  return ARGV[position]
end

local function next_number()
  return tonumber(next_argument())
end

local function next_arguments(count)
  local first = position + 1
  position = position + count
  return unpack(ARGV, first, position)
end

-- 17 digits represent a double exactly. Lua's default of 14 would lose fractions of a millisecond.
local function to_text(number)
  return string.format('%.17g', number)
end

local NOW = next_argument()
if NOW == '' then
  local time = redis.pcall('TIME')
  if time.err then
    return redis.error_reply('NOTIME ' .. time.err)
  end
  NOW = time[1] .. '.' .. string.rep('0', 6 - #time[2]) .. time[2]
end
local now = tonumber(NOW)
local remember_ids, retry_after, history_limits = next_number(), next_number(), next_argument()

-- Parses a time: '+5' is five seconds from now, '5' is a timestamp, and an empty string is nil.
local function parse_time(text)
  if sub(text, 1, 1) == '+' then
    return now + tonumber(sub(text, 2))
  end
  return tonumber(text)
end

-- Whether this partition number belongs to a line or one of its heads. Those are the numbers from 2^51 to below 2^52.
local function is_line(number)
  return math.floor(number / 2251799813685248) == 1
end

-- Returns the member of `waiting:QUEUE` for a job that waits in a line.
local function line_member(id, pushed)
  return string.format('%016.0f', pushed * 1000000) .. '0' .. id
end
