-- Ends the lease with the given value, even if a client other than fencelock holds it. If the lock
-- has changed hands since the client read that value, this does nothing.
-- With a token, it ends the lease that has this token instead, but never a cooldown.
-- KEYS: those of common.lua, and the tombstones, which keep restore.lua from bringing a lease back.
--   They are owner ids, and outlast their leases, whose ends in ms are the scores. The member 'all'
--   stands for the unknown holders of an evicted lock, and its score is the time of the release.
-- ARGV: 1 the holder's value, or '' with a token, 2 channel prefix, 3 token, if any
-- Returns 1, or 0 if the lease no longer exists.
local value, token, holder = ARGV[1], tonumber(ARGV[3]), redis.call('GET', LOCK)
local min_limit, left = parse_min_limit(holder), redis.call('PTTL', LOCK)

-- Returns the owner value of the unexpired lease or cooldown that has the token.
local function find_by_token()
  if not min_limit then
    return holder and parse_owner(holder) and record.token == token and holder
  end
  local id = redis.call('ZREVRANGEBYSCORE', LEASES, ARGV[3], ARGV[3])[1]
  for _, owner in ipairs(id and redis.call('ZRANGE', LEASES, 0, -1) or {}) do
    if owner_id(owner) == id then
      return is_live(redis.call('ZSCORE', LEASES, owner)) and owner
    end
  end
end

read_record()
if token then
  value = find_by_token()
  if not value or is_cooldown(value) then
    return 0
  end
end
if min_limit and redis.call('ZSCORE', LEASES, value) then
  -- Expire the lease instead of removing it, so that load_group records it as lost.
  redis.call('PEXPIRE', LEASES, RECORD_TTL)
  redis.call('ZADD', LEASES, 0, value)
elseif holder == value then
  redis.call('DEL', LOCK)
else
  return 0
end
-- The token record isn't marked as released, so the holder's own release will report a loss.
local client = parse_owner(value)
if client or value == EVICTED then
  redis.call('ZREMRANGEBYSCORE', KEYS[5], '0', now_ms() - RECORD_TTL)
  redis.call('ZADD', KEYS[5], now_ms() + (client and left or 0), client and owner_id(value) or 'all')
  redis.call('PEXPIRE', KEYS[5], math.max(left + RECORD_TTL, redis.call('PTTL', KEYS[5])))
end
if client then
  publish(client, 'lost ' .. value)
end
if min_limit then
  load_group(min_limit)
end
if min_limit and IN_GRACE_PERIOD then
  -- As at a release, the room may belong to a forgotten lease.
  wake_each_client()
else
  hand_over()
end
if group then
  group.save()
end
return 1
