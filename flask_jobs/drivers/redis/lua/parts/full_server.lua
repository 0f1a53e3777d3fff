-- A server that is out of memory rejects a script whose first write may allocate. It accepts the script if the first
-- write can only free memory, so this function deletes a key that never exists.
local function allow_when_full()
  call('DEL', key_prefix .. 'none')
end
