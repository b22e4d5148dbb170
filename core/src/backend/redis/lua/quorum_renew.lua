-- Renews one vote. It never shortens the vote, and never recreates an expired one.
-- ARGV: 1 owner value, 2 ttl ms, 3 token of the lease
-- Returns 1 if the vote now lasts for at least a full ttl, or 0 if the lease has no vote here.
if redis.call('GET', LOCK) ~= ARGV[1] then
  return 0
end
local left, lease_token = math.max(tonumber(ARGV[2]), redis.call('PTTL', LOCK)), tonumber(ARGV[3])
read_record()
if not token or token < lease_token then
  token, flag, lost_token = lease_token, 'H', lost_token or lease_token - 1
end
redis.call('PEXPIRE', LOCK, left)
write_record(left)
return 1
