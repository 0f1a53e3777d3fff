-- A full server rejects a script whose first write may need memory. It allows the script if the first write can only
-- free memory, so this deletes a key that never exists.
local function allow_when_full()
  call('DEL', key_prefix .. 'none')
end
