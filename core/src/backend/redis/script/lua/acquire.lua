-- Makes one attempt for a waiter, if no fast path has replied. Each case has a function, and the
-- end of the file chooses among them. `holder` is the lock's value, from acquire_claim.lua.
-- ARGV: 1 owner value, 2 channel prefix, 3 ttl ms, 4 mode: enqueue | poll | try,
--   5 highest token that this client has seen, 16 digits, 6 limit, if it isn't 1
-- Returns the token as text if this call granted the lock. Otherwise, it returns
--   {'granted', token} if an earlier call granted or reserved it, {'gone'}, {'busy'}, {'newer'},
--   {'later'} if there may be room during a grace period, or
--   {'queued', ms until there may be room, a number below all later tokens, 1 if first in the
--    queue, 1 if the holder is foreign}
-- Redis calls: free 6, queued 10, poll 9, claim 6.
local caller, ttl, mode, limit = ARGV[1], tonumber(ARGV[3]), ARGV[4], tonumber(ARGV[6]) or 1
local attempt = {owner = caller, ttl = ttl, highest_seen = tonumber(ARGV[5])}
local min_limit = parse_min_limit(holder)
local is_foreign = holder and holder ~= caller and not min_limit and not parse_owner(holder)

-- Gives the caller's exclusive lease a new token, because acquire_claim.lua found no token record.
local function rebuild_record()
  record.token, record.flag, record.lost_token = now(), 'H', now() - 1
  write_record(redis.call('PTTL', LOCK))
  return {'granted', record.token}
end

-- Restarts the claim windows of a slow client, whose many readers can only claim one at a time.
local function extend_reservations(client, window)
  local new_score = reservation_score(now_ms() + window)
  local members = redis.call('ZREVRANGEBYSCORE', LEASES, new_score, now_ms(), 'WITHSCORES')
  for index = 1, #members, 2 do
    local owner, score = members[index], members[index + 1]
    if is_reservation(score) and parse_owner(owner) == client then
      redis.call('ZADD', LEASES, new_score, owner)
    end
  end
end

-- Does the same as acquire_claim.lua, for the caller's live shared lease with this score.
local function claim_shared_lease(score)
  read_record()
  redis.call('PEXPIRE', LEASES, RECORD_TTL + ttl)
  redis.call('ZADD', LEASES, math.max(lease_expiry(score), now_ms() + ttl), caller)
  local window = math.min(ttl, CLAIM_WINDOW)
  local is_slow_claim = is_reservation(score) and score - now() / 1000 < window * 0.75
  if is_slow_claim then
    extend_reservations(client_id(caller), window)
  end
  load_group(min_limit)
  group.save(true)
  return {'granted', shared_token(caller)}
end

-- Adds the caller to the end of the queue, and returns true if it is the only waiter. If a retry
-- finds the caller's entry, the entry stays where it is, and its rank is the second result.
local function enqueue()
  local last =
    redis.call('ZREVRANGEBYSCORE', QUEUE, MAX_ORDER, '0', 'WITHSCORES', 'LIMIT', '0', '1')
  local order = math.max((tonumber(last[2]) or 0) + 1, now())
  if redis.call('ZADD', QUEUE, 'NX', order, caller) == 1 then
    return not last[1]
  end
  return false, redis.call('ZRANK', QUEUE, caller)
end

-- Queues the caller, or renews its heartbeat if it has a `rank`, and tells it when to poll.
-- `stop_reason` comes from the handover, if this call has run one.
local function wait_in_queue(rank, stop_reason)
  local remaining = group and select(2, group.blocker(limit)) or redis.call('PTTL', LOCK)
  if remaining > 0 and not is_foreign then
    remaining = math.min(remaining, claim_window_left() or remaining)
  end
  local is_first
  if not rank then
    is_first, rank = enqueue()
  end
  -- PEXPIRE comes first, because a server that is out of memory rejects a script whose first write
  -- is ZADD. The waiter would then miss its heartbeat and lose its queue entry.
  redis.call('PEXPIRE', QUEUE, QUEUE_TTL)
  if rank then
    redis.call('ZADD', QUEUE, expiry_score(math.min(ttl, MAX_WAITER_TTL)), owner_id(caller))
    is_first = rank == 0
  end
  if stop_reason == 'more' and not has_granted then
    -- The handover found only dead waiters, so the caller must poll at once to continue it.
    is_first, remaining = true, 0
  end
  local token_floor = math.max(record.token or 0, now() - 1)
  return {'queued', remaining, token_floor, is_first and 1 or 0, is_foreign and 1 or 0}
end

-- Grants a free or shared lock if there is room for the caller, and otherwise queues the caller.
local function acquire_if_room(rank)
  read_record()
  if min_limit then
    load_group(min_limit)
  else
    end_reservations()
  end
  -- Queued waiters get the lock before a new caller does, even if there is room for the caller.
  local token, stop_reason = hand_over(attempt)
  if not token and not stop_reason and (not group or group.has_room(limit)) then
    token = grant(caller, ttl, limit, attempt.highest_seen)
  end
  if group then
    group.save()
  end
  if token then
    return string.format('%.0f', token)
  elseif mode == 'try' then
    return {'busy'}
  end
  -- The handover may have moved the caller up.
  return wait_in_queue(rank and redis.call('ZRANK', QUEUE, caller), stop_reason)
end

-- Removes dead waiters, so that a live one is first when the cooldown ends, and queues the caller.
local function wait_for_cooldown(rank)
  read_record()
  local _, stop_reason = hand_over(attempt, IN_COOLDOWN)
  return wait_in_queue(rank and redis.call('ZRANK', QUEUE, caller), stop_reason)
end

-- Queues the caller behind an exclusive lease, a reservation or a foreign holder.
local function wait_for_holder(rank)
  read_record()
  return wait_in_queue(rank)
end

local function is_newer_layout(value)
  local layout = string.match(value, '^fl(%d+):')
  return layout and layout ~= '1'
end

-- The caller may have the lock already.
local own_score = min_limit and limit > 1 and redis.call('ZSCORE', LEASES, caller)
if holder == caller then
  return rebuild_record()
elseif own_score and is_live(own_score) then
  return claim_shared_lease(own_score)
elseif is_foreign and is_newer_layout(holder) then
  return {'newer'}
end

-- A poll, or a caller with a heartbeat or a tombstone, never adds a queue entry. Its request may
-- have been delayed until after the waiter left the queue, and the entry would then be orphaned.
local was_queued = mode == 'poll' or redis.call('ZSCORE', QUEUE, owner_id(caller))
local rank = was_queued and redis.call('ZRANK', QUEUE, caller)
if was_queued and not rank then
  return {'gone'}
elseif not holder or min_limit then
  return IN_GRACE_PERIOD and {'later'} or acquire_if_room(rank)
elseif mode == 'try' and not rank then
  return {'busy'}
elseif is_cooldown(holder) then
  return wait_for_cooldown(rank)
else
  return wait_for_holder(rank)
end
