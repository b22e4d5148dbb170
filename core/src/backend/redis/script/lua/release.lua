-- Releases a lease, withdraws a waiter, or cleans up after a lost lease, if no fast path has
-- replied. Each case has a function, and the end of the file chooses among them.
-- `holder` is the lock's value, which release_fast.lua has read.
-- ARGV: 1 owner value, 2 channel prefix, 3 token (0 = none known), 4 '1' to leave a tombstone,
--   5 cooldown in ms, if any
-- Returns 'released', 'lost', 'unknown', or 'superseded' if a later lease has followed without a
-- recorded loss. The result depends on the token, not the owner id, because a delayed acquire
-- request may have granted the lock to the same owner id again.
-- The ids of the client's own waiters follow, if the client must wake them itself.
-- Redis calls: no queue 4, with a handover 10.
local caller, caller_token, cooldown = ARGV[1], tonumber(ARGV[3]), tonumber(ARGV[5]) or 0
local min_limit = parse_min_limit(holder)

-- Returns true if the caller's token belongs to a reservation that expired.
local function was_unclaimed()
  return caller_token > 0 and (string.find(record.unclaimed, ARGV[3])
    or redis.call('ZSCORE', QUEUE, unclaimed_member(caller_token)))
end

-- Returns the reply for a token whose lease is no longer stored. Call this before the handover,
-- which changes the record.
local function past_outcome()
  if not record.token or caller_token > record.token then
    return 'unknown'
  elseif caller_token == record.lost_token or was_unclaimed() then
    return 'lost'
  elseif caller_token == record.token then
    return record.flag == 'R' and 'released' or 'lost'
  elseif caller_token > record.lost_token then
    return 'superseded'
  end
  local has_receipt = redis.call('ZSCORE', QUEUE, ARGV[3])
  return has_receipt and 'released' or 'unknown'
end

-- Ends the caller's exclusive lease or reservation, and starts a cooldown or hands the lock over.
local function release_exclusive_lease()
  local has_cooldown = cooldown > 0
  if has_cooldown then
    -- PEXPIRE comes first, because a server that is out of memory still allows it.
    redis.call('PEXPIRE', LOCK, cooldown)
    redis.call('SET', LOCK, cooldown_value(caller), 'PX', cooldown)
  else
    redis.call('DEL', LOCK)
  end
  local is_this_lease = not record.token or caller_token == record.token
  local reply = is_this_lease and 'released' or past_outcome()
  -- Mark the lease as released before the handover, or `grant` would record it as lost.
  if record.token then
    record.token, record.flag = math.max(record.token, caller_token), 'R'
  elseif caller_token > 0 then
    record.token, record.flag, record.lost_token = caller_token, 'R', caller_token - 1
  end
  hand_over(nil, has_cooldown)
  if group then
    group.save()
  elseif record.token and not has_granted then
    write_record(cooldown)
  end
  return reply
end

-- Ends the caller's live shared lease or reservation, and admits the waiters that now have room.
local function release_shared_lease(lease_token)
  -- Each call changes both members of the lease, because a missing permission may stop the script.
  redis.call('ZREM', LEASES, caller, owner_id(caller))
  if cooldown > 0 then
    local expiry = now_ms() + cooldown
    redis.call('ZADD', LEASES, expiry, cooldown_value(caller), lease_token, owner_id(caller))
  end
  local is_this_lease = caller_token == lease_token
  local reply = is_this_lease and 'released' or past_outcome()
  load_group(min_limit)
  hand_over()
  if group then
    group.save(true)
  end
  -- The token record can't tell if a lease older than lost_token was released, so store a receipt
  -- with which a retry of this release also returns 'released'.
  if is_this_lease and caller_token < (record.lost_token or 0) then
    add_tombstone(ARGV[3])
  end
  return reply
end

-- Withdraws a waiter, or answers the release of a lease that has already ended. The caller may have
-- blocked the queue, or the lock may have expired, so this serves the other waiters too.
local function release_without_lease(lease_token)
  dequeue(caller)
  local reply
  if caller_token == lease_token then
    -- The shared lease is still stored, so it has either expired or begun its cooldown.
    reply = redis.call('ZSCORE', LEASES, cooldown_value(caller)) and 'released' or 'lost'
  else
    reply = past_outcome()
  end
  if min_limit then
    load_group(min_limit)
    hand_over()
  elseif not holder then
    end_reservations()
    hand_over()
  elseif is_cooldown(holder) then
    hand_over(nil, IN_COOLDOWN)
  end
  if group then
    group.save()
  end
  return reply
end

read_record()
local reply
if holder == caller then
  reply = release_exclusive_lease()
elseif refusal() then
  return refusal()
else
  if IN_GRACE_PERIOD then
    -- The room may belong to a forgotten lease. A waiter takes it once its own period has ended.
    hand_over = function() wake_each_client() end
  end
  local _, _, limit = parse_owner(caller)
  local lease_token = limit > 1 and shared_token(caller)
  if lease_token and min_limit and is_live(redis.call('ZSCORE', LEASES, caller) or 0) then
    reply = release_shared_lease(lease_token)
  else
    reply = release_without_lease(lease_token)
  end
end
if ARGV[4] == '1' then
  add_tombstone(owner_id(caller))
end
return reply .. unreached
