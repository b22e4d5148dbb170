-- Renews a vote, and raises its token.
-- ARGV: 2 ttl ms, 3 token, 4 longest ttl ms, 5 mode: 'store' before the lease begins, 'keep', or
--   'gain' to take a missing vote too
-- Returns {the vote's state or 'gained', run id}.
local ttl, lease_token, mode = tonumber(ARGV[2]), tonumber(ARGV[3]), ARGV[5]

read_status()
if not run_id then
  return redis.error_reply(NO_INFO_ERROR)
end
-- A full server allows this write, and after it all others.
remove_waiter(caller)
update_status(ARGV[4])

local result = vote_state(lease_token)
if result == 'missing' and mode == 'gain' and holder then
  -- Waiters take a spare vote for a moment in each round. The mark keeps it for the next renewal.
  set_mark('reserved', ttl)
elseif result == 'missing' and mode == 'gain' then
  redis.call('SET', LOCK, caller, 'PX', ttl)
  result = 'gained'
end
if result == 'kept' or result == 'gained' then
  extend(LOCK, ttl)
  token, round = math.max(token, lease_token), mode ~= 'store' and LAST_ROUND or round
  write_record()
end
return {result, run_id}
