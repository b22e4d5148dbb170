-- Ends the lease with the given value, even if a client other than fencelock holds it. If the lock
-- has changed hands since the client read that value, this does nothing.
-- ARGV: 1 the holder's value, 2 channel prefix
-- Returns 1, or 0 if the lease no longer exists.
local value, holder = ARGV[1], redis.call('GET', LOCK)
local min_limit = parse_min_limit(holder)
if min_limit and redis.call('ZSCORE', LEASES, value) then
  -- Expire the lease instead of removing it, so that load_group records it as lost.
  redis.call('PEXPIRE', LEASES, RECORD_TTL)
  redis.call('ZADD', LEASES, 0, value)
elseif holder == value then
  redis.call('DEL', LOCK)
else
  return 0
end
read_record()
-- The token record isn't marked as released, so the holder's own release will report a loss.
local client = parse_owner(value)
if client then
  publish(client, 'lost ' .. value)
end
if min_limit then
  load_group(min_limit)
end
hand_over()
if group then
  group.save()
end
return 1
