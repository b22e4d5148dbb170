-- Does the work of release_fast.lua for several exclusive leases, or else changes nothing. Behind a
-- sharding proxy, this server lacks some of the leases, so the script then changes nothing too.
-- KEYS: all locks, then their queues, then their token records
-- ARGV: the owner values
-- Returns 1 if all leases are released, and otherwise 0.
local count = #KEYS / 3
if redis.call('EXISTS', unpack(KEYS, count + 1, 2 * count)) > 0
  or redis.call('EXISTS', unpack(KEYS, 2 * count + 1)) < count then
  return 0
end
for index = 1, count do
  if redis.call('GET', KEYS[index]) ~= ARGV[index] then
    return 0
  end
end
redis.call('DEL', unpack(KEYS, 1, count))
for index = 2 * count + 1, #KEYS do
  redis.call('SETRANGE', KEYS[index], FLAG_OFFSET, 'R')
end
return 1
