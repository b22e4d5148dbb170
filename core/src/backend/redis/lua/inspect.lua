-- Returns the stored data of one lock, and writes nothing.
-- KEYS: lock, queue, token record, leases; see common.lua
-- ARGV: 1 maximum number of bytes of a value, 2 maximum number of waiters, and of leases
-- Returns {value or nil, PTTL, token record or nil, {owner value, order, ...}, microseconds,
--   {owner value, ms, ..., owner id, token, ...} of the leases that share the lock}
local value = redis.call('GET', KEYS[1])
local time = redis.call('TIME')
return {
  value and string.sub(value, 1, ARGV[1]),
  redis.call('PTTL', KEYS[1]),
  redis.call('GET', KEYS[3]),
  redis.call('ZRANGE', KEYS[2], 0, ARGV[2] - 1, 'WITHSCORES'),
  time[1] * 1000000 + time[2],
  value and string.find(value, '^fl1:limit:')
    and redis.call('ZRANGE', KEYS[4], 0, 2 * ARGV[2] - 1, 'WITHSCORES') or {},
}
