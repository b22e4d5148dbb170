-- Returns the stored data of one lock, and writes nothing.
-- KEYS: lock, queue, token record, leases, and on a server that evicts the deadlines; see common.lua
-- ARGV: 1 maximum number of bytes of a value, 2 maximum number of waiters, and of leases
-- Returns {value or nil, PTTL, token record or nil, {owner value, order, ...}, microseconds,
--   {owner value, ms, ..., owner id, token, ...} of the leases that share the lock}
local value = redis.call('GET', KEYS[1])
local time = redis.call('TIME')
local left = redis.call('PTTL', KEYS[1])
if KEYS[5] and not value then
  local deadline = tonumber(redis.call('ZSCORE', KEYS[5], KEYS[1]) or 0)
  local until_deadline = deadline - time[1] * 1000 - math.floor(time[2] / 1000)
  if until_deadline > 0 and has_evicted() then
    value, left = EVICTED, until_deadline
  end
end
local leases = value and string.sub(value, 1, #GROUP) == GROUP
  and redis.call('ZRANGE', KEYS[4], 0, 2 * ARGV[2] - 1, 'WITHSCORES') or {}
-- The tokens follow all owner values, so a truncated range may lack them.
for index = 1, #leases == 4 * ARGV[2] and #leases or 0, 2 do
  local id = string.match(leases[index], '^fl1:(%x+)')
  if id then
    table.insert(leases, id)
    table.insert(leases, redis.call('ZSCORE', KEYS[4], id))
  end
end
return {
  value and string.sub(value, 1, ARGV[1]),
  left,
  redis.call('GET', KEYS[3]),
  redis.call('ZRANGE', KEYS[2], 0, ARGV[2] - 1, 'WITHSCORES'),
  time[1] * 1000000 + time[2],
  leases,
}
