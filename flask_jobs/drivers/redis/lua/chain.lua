-- Reads a chain.
--
-- Arguments: chain id.
-- Returns alternating fields and values, under both RESP2 and RESP3.
-- uses: common
return call('HGETALL', key_prefix .. 'chain:' .. next_argument())
