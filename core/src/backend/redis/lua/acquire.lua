-- One look of a waiter, if acquire_fast.lua did not grant the lock.
-- ARGV: 1 owner value, 2 start of the channel names, 3 ttl ms, 4 mode: intro | again | try,
--   5 highest token that this client has seen, 16 digits, 6 limit, if it isn't 1
-- Returns the token as text if this call granted the lock. Otherwise, it returns
--   {'granted', token} if an earlier call granted it, {'gone'}, {'busy'}, {'newer'}, or
--   {'queued', ms until there may be room, smallest token of a later grant, 1 if first in line,
--    1 if the holder is foreign}
-- Redis calls: free 5, queued 9, repeated look 8, granted by a handover 4.
local me, ttl, mode, limit = ARGV[1], tonumber(ARGV[3]), ARGV[4], tonumber(ARGV[6] or 1)
local id = string.sub(me, 5, 36)
seen = tonumber(ARGV[5])

local holder = redis.call('GET', LOCK)
if holder == me then
  -- Granted by a handover, or by an earlier request that lost its answer. This request may be
  -- late, so it must not undo a longer renewal.
  read_record()
  ttl = math.max(ttl, redis.call('PTTL', LOCK))
  redis.call('PEXPIRE', LOCK, ttl)
  if not token then
    token, flag, lost = now(), 'H', now() - 1
    write_record(ttl)
  end
  return {'granted', token}
end
local least = holder and tonumber(string.match(holder, '^fl1:limit:(%d+)$'))
local foreign = holder and not least and not shape(holder)
local layout = foreign and string.match(holder, '^fl(%d+):')
if layout and layout ~= '1' then
  return {'newer'}
end
if least and limit > 1 then
  local till = redis.call('ZSCORE', LEASES, me)
  if till and tonumber(till) * 1000 > now() then
    -- The same, for a lease that shares the lock.
    read_record()
    redis.call('PEXPIRE', LEASES, RECORD_TTL + ttl)
    redis.call('ZADD', LEASES, math.max(tonumber(till), math.floor(now() / 1000) + ttl), me)
    open_group(least)
    group.settle(true)
    return {'granted', tonumber(redis.call('ZSCORE', LEASES, id))}
  end
end

local rank
if mode == 'again' or redis.call('ZSCORE', QUEUE, id) then
  -- A repeated look never adds the waiter, because its owner id may have ended.
  rank = redis.call('ZRANK', QUEUE, me)
  if not rank then
    return {'gone'}
  end
elseif holder and not least and mode == 'try' then
  return {'busy'}
end

read_record()
local next_one
if not holder or least then
  if least then
    open_group(least)
  end
  -- The queue goes first, even if there is room for a newcomer.
  local mine
  mine, next_one = hand_over(me, ttl)
  if not mine and not next_one and (not group or group.has_room(limit)) then
    mine = grant(me, ttl, limit)
  end
  if group then
    group.settle()
  end
  if mine then
    return string.format('%.0f', mine)
  end
  if mode == 'try' then
    return {'busy'}
  end
  rank = rank and redis.call('ZRANK', QUEUE, me)
end

local remaining = group and group.room_in(limit) or redis.call('PTTL', LOCK)
local first
if not rank then
  local last = redis.call('ZREVRANGEBYSCORE', QUEUE, '1e16', '0', 'WITHSCORES', 'LIMIT', '0', '1')
  local order = math.max((tonumber(last[2]) or 0) + 1, now())
  if redis.call('ZADD', QUEUE, 'NX', order, me) == 1 then
    first = not last[1]
  else
    rank = redis.call('ZRANK', QUEUE, me)
  end
end
-- This comes before ZADD, because a full server rejects a script that begins with ZADD. A queued
-- waiter must keep its place.
redis.call('PEXPIRE', QUEUE, QUEUE_TTL)
if rank then
  redis.call('ZADD', QUEUE, BEHIND + now() + math.min(ttl, LIFE_SPAN) * 1000, id)
  first = rank == 0
end
if next_one == 'more' then
  -- The next look continues the handover, so it must come at once.
  first, remaining = true, 0
end
return {
  'queued', remaining, math.max((token or 0) + 1, now()), first and 1 or 0, foreign and 1 or 0
}
