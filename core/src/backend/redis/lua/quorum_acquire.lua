-- Asks one server of a quorum for its vote.
-- ARGV: 1 owner value, 2 start of the channel names, 3 ttl ms, 4 mode: intro | again, 5 smallest
--   token that counts, 6 ms for which a server without a mark of this run stays out
-- Returns {result, server microseconds, ...}:
--   'granted', token; 'cold', ms until it is in service; 'gone'; 'newer';
--   'queued', holder's remaining ms, smallest token of a later vote, 1 if first in line,
--     1 if the holder is foreign, 1 if an earlier waiter is there
local me, ttl, mode, floor = ARGV[1], tonumber(ARGV[3]), ARGV[4], tonumber(ARGV[5])
local id = string.sub(me, 5, 36)

read_mark()
if not run then
  return redis.error_reply(NO_INFO)
elseif not state then
  write_mark('out', now() + ARGV[6] * 1000)
elseif redis.call('PTTL', MARK) < MARK_TTL / 2 then
  write_mark(state, since)
end
if not is_in_service() then
  return {'cold', now(), math.ceil((since - now()) / 1000)}
end

local holder = redis.call('GET', LOCK)
local foreign = holder and not shape(holder)
local layout = foreign and string.match(holder, '^fl(%d+):')
if layout and layout ~= '1' then
  return {'newer', now()}
end
if holder ~= me then
  if mode == 'again' then
    -- A repeated look never adds the waiter, because its owner id may have ended.
    if not redis.call('ZRANK', QUEUE, me) then
      return {'gone', now()}
    end
  elseif redis.call('ZSCORE', QUEUE, id) and not redis.call('ZRANK', QUEUE, me) then
    return {'gone', now()}
  end
end

-- Adds the waiter to the queue, or renews its sign of life there.
local function wait_here()
  if mode == 'again' then
    -- This comes first, because a full server rejects a script that begins with ZADD.
    redis.call('PEXPIRE', QUEUE, QUEUE_TTL)
  end
  local sign = BEHIND + now() + math.min(ttl, LIFE_SPAN) * 1000
  redis.call('ZADD', QUEUE, ticket(me), me, sign, id)
  redis.call('PEXPIRE', QUEUE, QUEUE_TTL)
end

read_record()
if holder == me then
  -- This request may be late, so it must not undo a longer renewal.
  local left = math.max(ttl, redis.call('PTTL', LOCK))
  if token and token >= floor then
    redis.call('PEXPIRE', LOCK, left)
    return {'granted', now(), token}
  end
  -- The waiter has given this vote back. An earlier waiter gets it, or `me` gets a new vote.
  local head = first_in_line()
  if head and head < me then
    redis.call('DEL', LOCK)
    wait_here()
    holder = hand_over(me, left, floor)
  else
    grant(me, left, floor)
  end
elseif not holder and redis.call('EXISTS', QUEUE) == 0 then
  grant(me, ttl, floor)
  holder = me
else
  wait_here()
  if not holder then
    holder = hand_over(me, ttl, floor)
  end
end
if holder == me then
  return {'granted', now(), token}
end

-- Tells a later holder that `me` is here. If that holder hasn't won, it gives way at once.
local client = holder and shape(holder)
if mode == 'intro' and client and me < holder then
  redis.call('PUBLISH', ARGV[2] .. client, 'look ' .. holder)
end
local head = first_in_line()
local earlier = foreign or holder and holder < me or head and head < me
return {
  'queued', now(), redis.call('PTTL', LOCK), (token or now() - 1000000) + 1,
  (head == me or not holder) and 1 or 0, foreign and 1 or 0, earlier and 1 or 0
}
