-- Renews a vote, and raises its token.
-- ARGV: 2 ttl ms, 3 token, 4 longest ttl ms, 5 mode: 'store' before the lease begins, 'keep', or
--   'gain' to take a missing vote too
-- Returns {the vote's state or 'gained', run id}.
local ttl, lease_token, mode = tonumber(ARGV[2]), tonumber(ARGV[3]), ARGV[5]

read_status()
if not run_id then
  return redis.error_reply(NO_INFO_ERROR)
end
-- This write comes first, because a server that is out of memory allows it, and then all others.
remove_waiter(caller)
update_status(ARGV[4])

local result = vote_state(lease_token)
if result == 'missing' and mode == 'gain' and holder then
  -- Waiters briefly take a spare vote in each round, so reserve the vote for the next renewal.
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
