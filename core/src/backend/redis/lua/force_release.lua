-- Ends a lease that an inspection showed, even a foreign one. It never ends the next lease.
-- ARGV: 1 the shown value, 2 channel prefix
-- Returns 1, or 0 if the lease no longer exists.
local value, holder = ARGV[1], redis.call('GET', LOCK)
local min_limit = holder and tonumber(string.match(holder, '^fl1:limit:(%d+)$'))
if min_limit and redis.call('ZSCORE', LEASES, value) then
  -- The end time of 0 makes the lease count as lost.
  redis.call('PEXPIRE', LEASES, RECORD_TTL)
  redis.call('ZADD', LEASES, 0, value)
elseif holder == value then
  redis.call('DEL', LOCK)
else
  return 0
end
read_record()
-- The record's flag stays H, so this lease counts as lost.
local client = parse_owner(value)
if client then
  redis.call('PUBLISH', ARGV[2] .. client, 'lost ' .. value)
end
if min_limit then
  load_group(min_limit)
end
hand_over()
if group then
  group.save()
end
return 1
