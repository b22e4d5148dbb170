-- Makes one attempt for a waiter, if acquire_fast.lua did not grant the lock.
-- ARGV: 1 owner value, 2 channel prefix, 3 ttl ms, 4 mode: enqueue | poll | try,
--   5 highest token that this client has seen, 16 digits, 6 limit, if it isn't 1
-- Returns the token as text if this call granted the lock. Otherwise, it returns
--   {'granted', token} if an earlier call granted or reserved it, {'gone'}, {'busy'}, {'newer'}, or
--   {'queued', ms until there may be room, a number below all later tokens, 1 if first in the
--    queue, 1 if the holder is foreign}
-- Redis calls: free 5, queued 9, poll 8, claim 5.
local caller, ttl, mode, limit = ARGV[1], tonumber(ARGV[3]), ARGV[4], tonumber(ARGV[6] or 1)
local id = string.sub(caller, 5, 36)
highest_seen = tonumber(ARGV[5])

-- Restarts the claim windows of a slow client, whose many readers can only claim one at a time.
local function extend_reservations(client)
  local ms = math.floor(now() / 1000)
  local expiry = ms + math.min(ttl, CLAIM_WINDOW) - 0.5
  local members = redis.call('ZREVRANGEBYSCORE', LEASES, expiry, ms, 'WITHSCORES')
  for index = 1, #members, 2 do
    if members[index + 1] % 1 > 0 and parse_owner(members[index]) == client then
      redis.call('ZADD', LEASES, expiry, members[index])
    end
  end
end

local holder = redis.call('GET', LOCK)
if holder == caller then
  -- The caller claims its reservation, or repeats a request whose reply was lost. This
  -- request may have been delayed past a renewal, so it must not shorten the expiry.
  read_record()
  ttl = math.max(ttl, redis.call('PTTL', LOCK))
  redis.call('PEXPIRE', LOCK, ttl)
  if not token then
    token, flag, lost_token = now(), 'H', now() - 1
    write_record(ttl)
  elseif flag == 'W' then
    redis.call('SETRANGE', RECORD, '17', 'H')
  end
  return {'granted', token}
end
local min_limit = holder and tonumber(string.match(holder, '^fl1:limit:(%d+)$'))
local foreign = holder and not min_limit and not parse_owner(holder)
local layout = foreign and string.match(holder, '^fl(%d+):')
if layout and layout ~= '1' then
  return {'newer'}
end
if min_limit and limit > 1 then
  local expiry = redis.call('ZSCORE', LEASES, caller)
  if expiry and math.ceil(expiry) * 1000 > now() then
    -- The same for a shared lease.
    read_record()
    redis.call('PEXPIRE', LEASES, RECORD_TTL + ttl)
    redis.call('ZADD', LEASES, math.max(math.ceil(expiry), math.floor(now() / 1000) + ttl), caller)
    if expiry % 1 > 0 and expiry - now() / 1000 < math.min(ttl, CLAIM_WINDOW) * 0.75 then
      extend_reservations(parse_owner(caller))
    end
    load_group(min_limit)
    group.save(true)
    return {'granted', tonumber(redis.call('ZSCORE', LEASES, id))}
  end
end

local rank
if mode == 'poll' or redis.call('ZSCORE', QUEUE, id) then
  -- A poll never adds a queue entry. A delayed poll can arrive after the waiter has left the queue,
  -- and that entry would be orphaned.
  rank = redis.call('ZRANK', QUEUE, caller)
  if not rank then
    return {'gone'}
  end
elseif holder and not min_limit and mode == 'try' then
  return {'busy'}
end

read_record()
local stop_reason
if not holder or min_limit then
  if min_limit then
    load_group(min_limit)
  else
    end_reservations()
  end
  -- Queued waiters get the lock before a new caller does, even if there is room for the caller.
  local caller_token
  caller_token, stop_reason = hand_over(caller, ttl)
  if not caller_token and not stop_reason and (not group or group.has_room(limit)) then
    caller_token = grant(caller, ttl, limit)
  end
  if group then
    group.save()
  end
  if caller_token then
    return string.format('%.0f', caller_token)
  end
  if mode == 'try' then
    return {'busy'}
  end
  rank = rank and redis.call('ZRANK', QUEUE, caller)
elseif is_cooldown(holder) then
  -- Remove the dead waiters now, so that a live one is first when the cooldown ends.
  stop_reason = select(2, hand_over(caller, ttl, true))
  rank = rank and redis.call('ZRANK', QUEUE, caller)
end

local remaining = group and select(2, group.blocker(limit)) or redis.call('PTTL', LOCK)
if remaining > 0 and not foreign then
  remaining = math.min(remaining, claim_window_left() or remaining)
end
local first
if not rank then
  local last = redis.call('ZREVRANGEBYSCORE', QUEUE, '1e16', '0', 'WITHSCORES', 'LIMIT', '0', '1')
  local order = math.max((tonumber(last[2]) or 0) + 1, now())
  if redis.call('ZADD', QUEUE, 'NX', order, caller) == 1 then
    first = not last[1]
  else
    rank = redis.call('ZRANK', QUEUE, caller)
  end
end
-- PEXPIRE comes first, because a server that is out of memory rejects a script whose first write is
-- ZADD. The waiter would then miss its heartbeat and lose its queue entry.
redis.call('PEXPIRE', QUEUE, QUEUE_TTL)
if rank then
  redis.call('ZADD', QUEUE, ID_SCORE_BASE + now() + math.min(ttl, MAX_WAITER_TTL) * 1000, id)
  first = rank == 0
end
if stop_reason == 'more' and not has_granted then
  -- The handover found only dead waiters. Tell the caller to poll at once, and so to continue it.
  first, remaining = true, 0
end
return {'queued', remaining, math.max(token or 0, now() - 1), first and 1 or 0, foreign and 1 or 0}
