-- Functions that grant the lock and choose tokens. They follow common.lua.
-- KEYS: see common.lua. The fourth key stores the shared leases.
--
-- Leases with a limit above 1 can share the lock. Then the lock has no owner value, but
--   fl1:limit:<n>   the smallest limit of these leases, or less. It lasts as long as the longest
--                   lease. Any other client takes it for a foreign holder
-- leases            sorted set with two entries for each lease: owner value -> server ms at which
--                   it ends, and owner id -> token. All times come before all tokens. If the lock
--                   has no fl1:limit:, all leases here have ended. The time of a reservation is half
--                   a millisecond short, which tells it from a claimed lease
local LEASES, NO_LIMIT = KEYS[4], 4294967295

-- The highest token that the calling client has seen. After a failover, it may be higher than the
-- stored token.
local highest_seen = 0
-- True once this script has granted the lock, which also writes the token record.
local has_granted = false

-- The leases that share the lock, or nil if there are none.
local group

local function is_cooldown(value)
  return string.find(value, '^fl1:%x+:%x+:0') ~= nil
end

local function has_missed_claim(owner)
  return string.find(owner, '^fl1:%x+:%x+:%d+%+') ~= nil
end

local function waiters_from_last()
  return ipairs(redis.call('ZREVRANGEBYSCORE', QUEUE, '1e16', '0'))
end

-- Returns the ms until the claim window of the newest grant ends, or nil if it has ended.
local function claim_window_left()
  local left = token and math.ceil((token - now()) / 1000) + CLAIM_WINDOW
  return left and left > 0 and math.min(left, CLAIM_WINDOW) or nil
end

-- Ends a reservation that has expired. Its client loses its other queue entries too, so that a dead
-- process costs only one claim window. The calling client is alive, and keeps its entries.
local is_checked = {[string.sub(ARGV[1], 38, 53)] = true}
local function end_reservation(client, shared_token)
  -- A failover may have undone the claim. That holder's release must report the loss.
  if shared_token then
    add_tombstone(string.format('-%.0f', shared_token))
  else
    flag, unclaimed = 'R', string.sub(string.format('%s-%016.0f', unclaimed, token), -16 * 17)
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

-- Ends the reservations of a lock whose key has expired. Call read_record first.
local has_no_leases = false
local function end_reservations()
  local members = redis.call('ZRANGE', LEASES, 0, -1, 'WITHSCORES')
  has_no_leases = not members[1]
  for index = 1, #members, 2 do
    local owner, id = members[index], string.sub(members[index], 5, 36)
    if members[index + 1] % 1 > 0 then
      end_reservation(parse_owner(owner), redis.call('ZSCORE', LEASES, id))
      redis.call('ZREM', LEASES, owner, id)
    end
  end
  if flag == 'W' then
    end_reservation(reserved_for)
  end
end

-- Creates `group`, and removes the expired leases. `min_limit` comes from the lock's value, or is
-- nil if the lock is free. Call read_record before this function, and group.save afterwards.
-- The group's functions are nested, so that calls without a group don't spend time creating them.
local function load_group(min_limit)
  local ms, count, has_changed = math.floor(now() / 1000), 0, false

  -- Records that a lease ended without a release.
  local function record_loss(lease_token)
    token, flag, lost_token =
      math.max(token or 0, lease_token), flag or 'R', math.max(lost_token or 0, lease_token)
  end

  if min_limit then
    while true do
      local owner, expiry = unpack(redis.call('ZRANGE', LEASES, 0, 0, 'WITHSCORES'))
      if not owner then
        redis.call('DEL', LOCK)
        if has_changed and token then
          write_record(0)
        end
        return
      elseif tonumber(expiry) > ms then
        break
      end
      local id = string.sub(owner, 5, 36)
      if expiry % 1 > 0 then
        end_reservation(parse_owner(owner), redis.call('ZSCORE', LEASES, id))
      elseif not is_cooldown(owner) then
        record_loss(tonumber(redis.call('ZSCORE', LEASES, id)))
      end
      redis.call('ZREM', LEASES, owner, id)
      has_changed = true
    end
    count = redis.call('ZCARD', LEASES) / 2
    assert(count % 1 == 0, 'the stored leases of this lock are damaged')
    if not token then
      -- The token record was deleted. Rebuild it with tokens above those of all current leases, so
      -- that no lease is mistaken for a lost one.
      local newest = tonumber(redis.call('ZRANGE', LEASES, -1, -1, 'WITHSCORES')[2])
      token, flag, lost_token = newest + 2, 'R', newest + 1
    end
  else
    min_limit = NO_LIMIT
    -- The lock key is gone, so the leases that are still stored were lost, unless they were
    -- released with a cooldown.
    local members = has_no_leases and {} or redis.call('ZRANGE', LEASES, 0, -1)
    for _, owner in ipairs(members) do
      if owner ~= cooldown_value(owner) then
        record_loss(tonumber(redis.call('ZSCORE', LEASES, string.sub(owner, 5, 36))))
      end
    end
    if members[1] then
      token = math.max(token or 0, tonumber(redis.call('ZSCORE', LEASES, members[#members])))
      redis.call('DEL', LEASES)
    end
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

  function group.add(owner, ttl, limit)
    redis.call('ZADD', LEASES, ms + ttl, owner, token, string.sub(owner, 5, 36))
    count, min_limit, has_changed = count + 1, math.min(min_limit, limit), true
  end

  -- Returns the lease whose end makes room for this limit, and the ms until it expires.
  function group.blocker(limit)
    local index = math.max(0, count - math.min(min_limit, limit))
    local owner, expiry = unpack(redis.call('ZRANGE', LEASES, index, index, 'WITHSCORES'))
    return owner, math.ceil(expiry) - ms
  end

  -- Sets the expiry of the lock, the leases key and the token record to cover the longest lease.
  function group.save(force)
    if has_changed or force then
      local longest = redis.call('ZRANGE', LEASES, count - 1, count - 1, 'WITHSCORES')
      local left = math.ceil(longest[2]) - ms
      redis.call('PEXPIRE', LEASES, RECORD_TTL + left)
      redis.call('SET', LOCK, string.format('fl1:limit:%.0f', min_limit), 'PX', left)
      write_record(left)
    end
  end
end

-- Grants the lock for ttl ms, or only reserves it for `window` ms. The caller must first check for
-- room and call read_record.
local function grant(owner, ttl, limit, window)
  if limit > 1 and not group then
    load_group()
  end
  if flag == 'H' or flag == 'W' then
    lost_token = token
  end
  -- Only shared leases are granted together. With a block each, they would outrun the clock.
  local step = has_granted and 1 or TOKEN_BLOCK
  token = math.max((token or 0) + step, highest_seen + TOKEN_BLOCK, now())
  -- From 2^53 on, adding 1 wouldn't change the token.
  assert(token + TOKEN_BLOCK <= 2^53, 'the stored token of this lock is damaged')
  lost_token = lost_token or token - 1
  has_granted = true
  if limit > 1 then
    -- The token record's H (held) flag tracks only exclusive leases. A shared lease is tracked by
    -- its entry in LEASES.
    flag = 'R'
    group.add(owner, window and window - 0.5 or ttl, limit)
  else
    flag, reserved_for = window and 'W' or 'H', string.sub(owner, 38, 53)
    redis.call('SET', LOCK, owner, 'PX', window or ttl, 'NX')
    write_record(ttl)
  end
  return token
end

-- Grants the lock to the first live waiter, and to the next ones while there is room. The lock
-- must be free, held by `group`, or `in_cooldown` after an exclusive lease. This also removes the
-- dead waiters before them, at most 100 in one call.
-- `caller` counts as alive because it is asking right now. It gets `caller_ttl` and no message. All
-- other waiters get only a reservation, so a dead one blocks the lock for just a claim window.
-- Returns the token of `caller`, if it got the lock, and why the handover stopped: nil if the queue
-- is empty, 'no room', or 'more' if the next call must continue.
local function serve_queue(caller, caller_ttl, in_cooldown)
  local caller_token
  for step = 1, MAX_HANDOVER_STEPS do
    local owner, order = first_waiter()
    if not owner then
      return caller_token
    end
    local id, client, ttl, limit = string.sub(owner, 5, 36), parse_owner(owner)
    local alive = owner == caller or client and order + math.min(ttl, MAX_WAITER_TTL) * 1000 > now()
    if client and not alive then
      local alive_until = redis.call('ZSCORE', QUEUE, id)
      alive = alive_until and tonumber(alive_until) > ID_SCORE_BASE + now()
    end
    if alive and (in_cooldown or group and not group.has_room(limit)) then
      -- No script runs when a cooldown ends, so the first waiter must know when to poll. Only a
      -- release or a new first waiter can make that knowledge stale.
      local is_stale = not caller or step > 1 and owner ~= caller
      if is_stale and (in_cooldown or is_cooldown(group.blocker(limit))) then
        wake(owner)
      end
      return caller_token, 'no room'
    end
    redis.call('ZREM', QUEUE, owner, id)
    if owner == caller then
      caller_token = grant(caller, caller_ttl, limit)
    elseif alive then
      local window = has_missed_claim(owner) and MAX_WAITER_TTL or CLAIM_WINDOW
      grant(owner, ttl, limit, math.min(ttl, window))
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

-- Wakes the last waiter of each client, unless that is `caller`.
local function wake_each_client(caller)
  local is_awake = {}
  for _, owner in waiters_from_last() do
    local client = string.sub(owner, 38, 53)
    if not is_awake[client] and owner ~= caller then
      wake(owner)
    end
    is_awake[client] = true
  end
end

-- Calls serve_queue, and makes sure that a live waiter polls when a reservation expires.
-- While the lock keeps changing hands, each waiter polls at the end of the newest claim window.
-- After a quiet time, the waiters sleep for longer, so this wakes the last one of each client.
local function hand_over(caller, caller_ttl, in_cooldown)
  local was_quiet = not claim_window_left()
  local caller_token, stop_reason = serve_queue(caller, caller_ttl, in_cooldown)
  if was_quiet and has_granted and stop_reason then
    wake_each_client(caller)
  end
  return caller_token, stop_reason
end
