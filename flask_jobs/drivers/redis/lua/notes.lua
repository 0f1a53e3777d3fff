-- Reads pages of notes, newest first.
--
-- Arguments: count, then for each page: kind, earliest timestamp, timestamp and key of the previous page's last note
-- (`+inf` and empty for the first page), limit.
-- Returns the current time, then a list of alternating keys and values for each page.
-- uses: common notes
local function page_of(kind, since, last_at, last_key)
  local limit, seen, found = next_number(), 0, {}
  while #found < 2 * limit do
    local keys = call('ZREVRANGEBYSCORE', NOTES_AT .. kind, last_at, since, 'WITHSCORES', 'LIMIT', seen, limit)
    if #keys == 0 then
      break
    end
    for i = 1, #keys, 2 do
      local is_next = tonumber(keys[i + 1]) ~= tonumber(last_at) or keys[i] < last_key
      local note = is_next and #found < 2 * limit and call('HGET', NOTES .. kind, keys[i])
      if is_live(note) then
        found[#found + 1], found[#found + 2] = keys[i], note
      end
    end
    seen = seen + limit
  end
  return found
end

local pages = {NOW}
for index = 1, next_number() do
  pages[index + 1] = page_of(next_arguments(4))
end
return pages
