-- Ends expired leases, grants the lock, and hands it over to the next waiters. This file follows
-- common.lua, and all of its functions expect that the script has called read_record.
local NO_LIMIT, MAX_HANDOVER_STEPS = 4294967295, 100
-- The record keeps 16 unclaimed tokens, each with a dash and 16 digits.
local MAX_UNCLAIMED_BYTES = 16 * 17
-- Names the second argument of hand_over.
local IN_COOLDOWN = true

local function waiters_from_last()
  return ipairs(redis.call('ZREVRANGEBYSCORE', QUEUE, MAX_ORDER, '0'))
end

-- Returns the ms until the claim window of the newest grant ends, or nil if it has ended. A token
-- is the time of its grant in microseconds, unless it is ahead of the clock.
local function claim_window_left()
  local left = record.token and math.ceil((record.token - now()) / 1000) + CLAIM_WINDOW
  return left and left > 0 and math.min(left, CLAIM_WINDOW) or nil
end

-- Ends a reservation that has expired. Its client loses its other queue entries too, so that a dead
-- process costs only one claim window. The calling client is alive, and keeps its entries.
local is_checked = {[client_id(ARGV[1])] = true}
local function end_reservation(client, token_if_shared)
  -- Remember the token, because a failover may have undone the claim, and that holder's release
  -- must then report the loss.
  if token_if_shared then
    add_tombstone(unclaimed_member(token_if_shared))
  else
    local unclaimed = string.format('%s-%016.0f', record.unclaimed, record.token)
    record.flag, record.unclaimed = 'R', string.sub(unclaimed, -MAX_UNCLAIMED_BYTES)
  end
  if not is_checked[client] then
    is_checked[client] = true
    for _, owner in waiters_from_last() do
      if parse_owner(owner) == client and not has_missed_claim(owner) then
        dequeue(owner)
        wake(owner)
      end
    end
  end
end

-- Ends the reservations of a lock whose key has expired. If the leases key is empty,
-- `has_no_leases` saves load_group from reading it again.
local has_no_leases = false
local function end_reservations()
  local members = redis.call('ZRANGE', LEASES, '0', '-1', 'WITHSCORES')
  has_no_leases = not members[1]
  for index = 1, #members, 2 do
    local owner, score = members[index], members[index + 1]
    if is_reservation(score) then
      end_reservation(parse_owner(owner), shared_token(owner))
      redis.call('ZREM', LEASES, owner, owner_id(owner))
    end
  end
  if record.flag == 'W' then
    end_reservation(record.reserved_for)
  end
end

-- Removes the expired shared leases and sets `group`, which the script must save afterwards.
-- `min_limit` comes from the lock's value, or is nil to start a new group on a free lock.
-- The functions are nested, so that calls without a group don't spend time creating them.
local function load_group(min_limit)
  local ms, count, has_changed = now_ms(), 0, false

  -- Returns the owner and score at this index. The leases come first, in the order of their expiry.
  local function member_at(index)
    local text = string.format('%d', index)
    return unpack(redis.call('ZRANGE', LEASES, text, text, 'WITHSCORES'))
  end

  -- Records that a lease ended without a release.
  local function record_loss(token)
    record.token, record.flag = math.max(record.token or 0, token), record.flag or 'R'
    record.lost_token = math.max(record.lost_token or 0, token)
  end

  -- Removes the leases that have expired, and returns true if any lease remains.
  local function remove_expired_leases()
    local owner, score = member_at(0)
    while owner and not is_live(score) do
      if is_reservation(score) then
        end_reservation(parse_owner(owner), shared_token(owner))
      elseif not is_cooldown(owner) then
        record_loss(shared_token(owner))
      end
      redis.call('ZREM', LEASES, owner, owner_id(owner))
      has_changed = true
      owner, score = member_at(0)
    end
    return owner ~= nil
  end

  -- Removes the leases of a lock whose key is gone. They were lost, unless they were released with
  -- a cooldown.
  local function remove_leftover_leases()
    local members = has_no_leases and {} or redis.call('ZRANGE', LEASES, 0, -1)
    for _, member in ipairs(members) do
      -- cooldown_value changes neither an owner id nor a lease that is already in its cooldown.
      if member ~= cooldown_value(member) then
        record_loss(shared_token(member))
        -- Only a DEL ends a lease this early, and restore.lua must not undo that.
        if is_live(redis.call('ZSCORE', LEASES, member)) then
          add_tombstone(owner_id(member))
        end
      end
    end
    if members[1] then
      local newest = tonumber(redis.call('ZSCORE', LEASES, members[#members]))
      record.token = math.max(record.token or 0, newest)
      redis.call('DEL', LEASES)
    end
  end

  if not min_limit then
    min_limit = NO_LIMIT
    remove_leftover_leases()
  elseif remove_expired_leases() then
    count = redis.call('ZCARD', LEASES) / 2
    assert(count % 1 == 0, 'the stored leases of this lock are damaged')
    if not record.token then
      -- The token record was deleted. Rebuild it with tokens above those of all current leases, so
      -- that no lease is mistaken for a lost one.
      local _, newest = member_at(-1)
      record.token, record.flag, record.lost_token = newest + 2, 'R', newest + 1
    end
  else
    -- The last lease has ended, so the lock is free and there is no group.
    redis.call('DEL', LOCK)
    if has_changed and record.token then
      write_record(0)
    end
    return
  end

  group = {}

  -- Returns true if the group can admit another lease with this limit.
  function group.has_room(limit)
    if count >= min_limit and count < limit then
      -- Recompute min_limit, because the lease that set it may have ended.
      min_limit = NO_LIMIT
      for _, owner in ipairs(redis.call('ZRANGE', LEASES, 0, count - 1)) do
        local _, _, lease_limit = parse_owner(owner)
        min_limit = math.min(min_limit, lease_limit)
      end
    end
    return count < math.min(min_limit, limit)
  end

  function group.add(owner, score, token, limit)
    redis.call('ZADD', LEASES, score, owner, token, owner_id(owner))
    local lowers_limit = count > 0 and limit < min_limit
    count, min_limit, has_changed = count + 1, math.min(min_limit, limit), true
    if lowers_limit then
      -- The script may not get to save the limit later, because while a cluster moves the slot,
      -- Redis stops a script that reads the queue it has emptied.
      group.save()
    end
  end

  -- Returns the lease whose end makes room for this limit, and the ms until it expires.
  function group.blocker(limit)
    local owner, score = member_at(math.max(0, count - math.min(min_limit, limit)))
    return owner, lease_expiry(score) - ms
  end

  -- Sets the expiry of the lock, the leases key and the token record to cover the longest lease.
  -- A script that has changed a lease without the group passes `force`.
  function group.save(force)
    if has_changed or force then
      local _, longest = member_at(count - 1)
      local left = lease_expiry(longest) - ms
      redis.call('PEXPIRE', LEASES, RECORD_TTL + left)
      redis.call('SET', LOCK, string.format('%s%.0f', GROUP, min_limit), 'PX', left)
      write_record(left)
    end
  end
end

-- Grants the lock for ttl ms, or only reserves it for `window` ms, and returns the new token. The
-- script must first check that there is room. `highest_seen` is the highest token that the calling
-- client has seen, which may be above the stored token after a failover.
local function grant(owner, ttl, limit, highest_seen, window)
  if limit > 1 and not group then
    load_group()
  end
  if record.flag == 'H' or record.flag == 'W' then
    record.lost_token = record.token
  end
  -- Only shared leases are granted together. With a block each, they would outrun the clock.
  local step = has_granted and 1 or TOKEN_BLOCK
  local token = math.max((record.token or 0) + step, highest_seen + TOKEN_BLOCK, now())
  -- From 2^53 on, adding 1 wouldn't change the token.
  assert(token + TOKEN_BLOCK <= 2^53, 'the stored token of this lock is damaged')
  record.token, record.lost_token = token, record.lost_token or token - 1
  has_granted = true
  if limit > 1 then
    -- The flags H and W track only exclusive leases, because LEASES tracks the shared ones.
    record.flag = 'R'
    local score = window and reservation_score(now_ms() + window) or now_ms() + ttl
    group.add(owner, score, token, limit)
  else
    record.flag, record.reserved_for = window and 'W' or 'H', client_id(owner)
    redis.call('SET', LOCK, owner, 'PX', window or ttl, 'NX')
    write_record(ttl)
  end
  return token
end

-- Returns true if a waiter has joined the queue or polled within its waiter ttl.
local function has_heartbeat(owner, order, ttl)
  if order + math.min(ttl, MAX_WAITER_TTL) * 1000 > now() then
    return true
  end
  local heartbeat = redis.call('ZSCORE', QUEUE, owner_id(owner))
  return heartbeat and tonumber(heartbeat) > expiry_score(0)
end

-- Grants the lock to the first live waiter, and to the next ones while there is room. The lock
-- must be free, held by `group`, or `in_cooldown` after an exclusive lease. This also removes the
-- dead waiters before them, at most 100 in one call.
-- Only acquire.lua passes an `attempt`. Its owner is asking right now, so it counts as alive and
-- gets its full ttl without a message. All other waiters get only a reservation, so that a dead one
-- blocks the lock for just a claim window.
-- Returns the attempt's token, if it got the lock, and why the handover stopped: nil if the queue
-- is empty, 'no room', or 'more' if the next call must continue.
local function serve_queue(attempt, in_cooldown)
  local caller, highest_seen = attempt and attempt.owner, attempt and attempt.highest_seen or 0
  local caller_token
  for step = 1, MAX_HANDOVER_STEPS do
    local owner, order = first_waiter()
    if not owner then
      return caller_token
    end
    local client, ttl, limit = parse_owner(owner)
    local alive = owner == caller or client and has_heartbeat(owner, order, ttl)
    if alive and (in_cooldown or group and not group.has_room(limit)) then
      -- No script runs when a cooldown ends, so the first waiter must know when to poll. Only a
      -- release or a new first waiter can make that knowledge stale.
      local is_stale = not caller or step > 1 and owner ~= caller
      if is_stale and (in_cooldown or is_cooldown(group.blocker(limit))) then
        wake(owner)
      end
      return caller_token, 'no room'
    end
    redis.call('ZREM', QUEUE, owner, owner_id(owner))
    if owner == caller then
      caller_token = grant(caller, attempt.ttl, limit, highest_seen)
    elseif alive then
      local window = has_missed_claim(owner) and MAX_WAITER_TTL or CLAIM_WINDOW
      grant(owner, ttl, limit, highest_seen, math.min(ttl, window))
      wake(owner)
    end
    if alive and limit == 1 then
      return caller_token, 'no room'
    end
  end
  -- The next waiter's poll continues the handover.
  wake(first_waiter())
  return caller_token, 'more'
end

-- Wakes the last waiter of each client, unless that waiter is `caller`.
local function wake_each_client(caller)
  local is_awake = {}
  for _, owner in waiters_from_last() do
    local client = client_id(owner)
    if not is_awake[client] and owner ~= caller then
      wake(owner)
    end
    is_awake[client] = true
  end
end

-- Calls serve_queue, and makes sure that a live waiter polls when a reservation expires.
-- While the lock keeps changing hands, each waiter polls at the end of the newest claim window.
-- After a quiet time, the waiters sleep for longer, so this wakes the last one of each client.
local function hand_over(attempt, in_cooldown)
  local was_quiet = not claim_window_left()
  local caller_token, stop_reason = serve_queue(attempt, in_cooldown)
  if was_quiet and has_granted and stop_reason then
    wake_each_client(attempt and attempt.owner)
  end
  return caller_token, stop_reason
end
