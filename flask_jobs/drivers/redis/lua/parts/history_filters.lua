-- Each segment of the history has two filters, `ids:NUMBER` and `digests:NUMBER`, with a three-byte fingerprint of each
-- job id or digest in it. A search reads only the segments whose filter matches, and those that have no filter. An id's
-- fingerprint ignores its last four digits, so that the parts of a workflow share it.
local ID_FILTER = {field = 'ids:', marker = '\t', offset = 22}
local DIGEST_FILTER = {field = 'digests:', marker = ',', offset = 1}

-- Hashes the 11 characters from `at` on. The modulus is the largest prime that fits into three bytes.
local function fingerprint(text, at)
  if at + 10 > #text then
    return ''
  end
  local first, second, third = struct.unpack('<I4I4I3', text, at)
  return struct.pack('<I3', (first * 8191 + second * 131071 + third * 524287) % 16777213)
end

local function build_filter(segment, kind)
  local fingerprints, at = {}, string.find(segment, kind.marker, 1, true)
  while at do
    fingerprints[#fingerprints + 1] = fingerprint(segment, at + kind.offset)
    at = string.find(segment, kind.marker, at + 1, true)
  end
  return table.concat(fingerprints), #fingerprints
end
