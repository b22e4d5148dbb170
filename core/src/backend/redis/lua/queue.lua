-- Grants the lock on one server and chooses the tokens. This part comes after common.lua.
-- KEYS: see common.lua. The fourth key has the leases.
--
-- Leases with a limit above 1 can share the lock. Then the lock has no owner value, but
--   fl1:limit:<n>   the smallest limit of these leases, or less. It lasts as long as the longest
--                   lease. Any other client takes it for a foreign holder
-- leases            sorted set with two entries for each lease: owner value -> server ms at which
--                   it ends, and owner id -> token. All times come before all tokens. If the lock
--                   has no fl1:limit:, all leases here have ended
local LEASES, NO_LIMIT = KEYS[4], 4294967295

-- The highest token that the calling client has seen. A new primary may not know it.
local seen = 0
-- True after this call has granted the lock, and so has written the record.
local has_granted = false

-- The leases that share the lock, or nil if there are none.
local group

-- Creates `group` without the leases that have run out. `least` comes from the lock. It is nil if
-- the lock is free and the first lease comes. Read the record before this call, and settle the
-- group at the end.
-- The functions of the group are inside this one, because creating them takes time in every call.
local function open_group(least)
  local ms, count, has_changed = math.floor(now() / 1000), 0, false

  -- Notes that a lease ended without a release.
  local function lose(its)
    token, flag, lost = math.max(token or 0, its), flag or 'R', math.max(lost or 0, its)
  end

  if least then
    while true do
      local owner, till = unpack(redis.call('ZRANGE', LEASES, 0, 0, 'WITHSCORES'))
      if not owner then
        redis.call('DEL', LOCK)
        if has_changed and token then
          write_record(0)
        end
        return
      elseif tonumber(till) > ms then
        break
      end
      local id = string.sub(owner, 5, 36)
      if owner ~= resting(owner) then
        lose(tonumber(redis.call('ZSCORE', LEASES, id)))
      end
      redis.call('ZREM', LEASES, owner, id)
      has_changed = true
    end
    count = redis.call('ZCARD', LEASES) / 2
    if not token then
      -- The record was deleted. No lease has these new tokens.
      local newest = tonumber(redis.call('ZRANGE', LEASES, -1, -1, 'WITHSCORES')[2])
      token, flag, lost = newest + 2, 'R', newest + 1
    end
  else
    least = NO_LIMIT
    -- These leases are left over from a deleted lock.
    local newest = redis.call('ZRANGE', LEASES, -1, -1, 'WITHSCORES')[2]
    if newest then
      lose(tonumber(newest))
      redis.call('DEL', LEASES)
    end
  end

  group = {}

  -- Returns true if one more lease with this limit may exist.
  function group.has_room(limit)
    if count >= least and count < limit then
      -- The lease with the smallest limit may have ended, so the smallest limit may be higher now.
      least = NO_LIMIT
      for _, owner in ipairs(redis.call('ZRANGE', LEASES, 0, count - 1)) do
        local _, _, its = shape(owner)
        least = math.min(least, its)
      end
    end
    return count < math.min(least, limit)
  end

  function group.add(owner, ttl, limit)
    redis.call('ZADD', LEASES, ms + ttl, owner, token, string.sub(owner, 5, 36))
    count, least, has_changed = count + 1, math.min(least, limit), true
  end

  -- Returns the ms until there may be room for this limit, if no lease is renewed.
  function group.room_in(limit)
    local at = math.max(0, count - math.min(least, limit))
    return redis.call('ZRANGE', LEASES, at, at, 'WITHSCORES')[2] - ms
  end

  -- Makes the lock, the leases and the record last as long as the longest lease.
  function group.settle(must)
    if has_changed or must then
      local left = redis.call('ZRANGE', LEASES, count - 1, count - 1, 'WITHSCORES')[2] - ms
      redis.call('PEXPIRE', LEASES, RECORD_TTL + left)
      redis.call('SET', LOCK, string.format('fl1:limit:%.0f', least), 'PX', left)
      write_record(left)
    end
  end
end

-- Grants the lock for ttl ms. There must be room. Read the record before this call.
local function grant(owner, ttl, limit)
  if limit > 1 and not group then
    open_group()
  end
  if flag == 'H' then
    lost = token
  end
  token = math.max((token or 0) + 1, seen + 1, now())
  lost = lost or token - 1
  has_granted = true
  if limit > 1 then
    -- The set of leases shows how each of these leases ended.
    flag = 'R'
    group.add(owner, ttl, limit)
  else
    flag = 'H'
    redis.call('SET', LOCK, owner, 'PX', ttl, 'NX')
    write_record(ttl)
  end
  return token
end

-- Grants the lock to the first live waiter, and to the next ones while there is room. The lock
-- must be free or held by `group`. This also removes the dead waiters before them, at most 100
-- in one call.
-- `me` counts as alive because it is asking right now. It gets `my_ttl` and no message. All other
-- waiters get only a claim window, so a dead one can't block the lock for longer.
-- Returns the token of `me`, if it got the lock, and the reason for the end: nil = the queue is
-- empty, 'waits' = there is no more room, 'more' = the next call must continue.
local function hand_over(me, my_ttl)
  local mine
  for _ = 1, MOST_DEAD do
    local owner, order = first_in_line()
    if not owner then
      return mine
    end
    local id, client, ttl, limit = string.sub(owner, 5, 36), shape(owner)
    local alive = owner == me or client and order + math.min(ttl, LIFE_SPAN) * 1000 > now()
    if client and not alive then
      local sign = redis.call('ZSCORE', QUEUE, id)
      alive = sign and tonumber(sign) > BEHIND + now()
    end
    if alive and group and not group.has_room(limit) then
      return mine, 'waits'
    end
    redis.call('ZREM', QUEUE, owner, id)
    if owner == me then
      mine = grant(me, my_ttl, limit)
    elseif alive then
      grant(owner, math.min(ttl, CLAIM_WINDOW), limit)
      redis.call('PUBLISH', ARGV[2] .. client, owner .. string.format(' %.0f', token))
    end
    if alive and limit == 1 then
      return mine, 'waits'
    end
  end
  return mine, 'more'
end
