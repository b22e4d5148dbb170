-- Fences a Redis key by hand. Read through this script and never with a plain GET, because the
-- read stores your token. The script returns 0 if a newer holder was here, or if you write without
-- a read. On a cluster, give both keys the same hash tag.
-- KEYS: the data, its highest token.  ARGV: your token, and for a write the new value.
local token, highest = tonumber(ARGV[1]), tonumber(redis.call('GET', KEYS[2]) or 0)
if not ARGV[2] and token >= highest then
  redis.call('SET', KEYS[2], ARGV[1])
  return {redis.call('GET', KEYS[1])}
elseif ARGV[2] and token == highest then
  redis.call('SET', KEYS[1], ARGV[2])
  return 1
end
return 0
