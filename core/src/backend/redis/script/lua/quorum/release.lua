-- Releases a lease, or withdraws a waiter.
-- ARGV: 2 token (0 = none), 3 cooldown ms, 4 '1' to leave a tombstone
-- Returns {the vote's state, 1 if it is another client's turn}.
local lease_token, cooldown = tonumber(ARGV[2]), tonumber(ARGV[3])

local result = vote_state(lease_token)
-- This write comes first, because a server that is out of memory allows it, and then all others.
remove_waiter(caller)
if holder == caller and cooldown > 0 then
  redis.call('SET', LOCK, (string.gsub(caller, '^(fl1:%x+:%x+):%d+', '%1:0')), 'PX', cooldown)
elseif holder == caller then
  redis.call('DEL', LOCK)
end
-- A server without the vote records the release too, so that a late renewal can't take the vote.
if lease_token > released then
  token, released = math.max(token, lease_token), lease_token
  write_record()
  redis.call('ZREM', NOTES, 'reserved')
end
if ARGV[4] == '1' then
  set_mark('ended ' .. id, TOMBSTONE_TTL)
end
return {result, is_wanted() and 1 or 0}
