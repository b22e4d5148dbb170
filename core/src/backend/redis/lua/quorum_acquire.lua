-- Asks one server of a quorum for its vote.
-- ARGV: 1 owner value, 2 channel prefix, 3 ttl ms, 4 mode: enqueue | poll, 5 smallest token that
--   counts, 6 ms for which a server without a status of this run stays out of service
-- Returns {result, server microseconds, ...}:
--   'granted', token; 'out', ms until it is in service; 'gone'; 'newer';
--   'queued', holder's remaining ms, smallest token of a later vote, 1 if first in the queue,
--     1 if the holder is foreign, 1 if an earlier waiter is there
local caller, ttl, mode, min_token = ARGV[1], tonumber(ARGV[3]), ARGV[4], tonumber(ARGV[5])
local id = string.sub(caller, 5, 36)

read_status()
if not run_id then
  return redis.error_reply(NO_INFO_ERROR)
elseif not state then
  write_status('out', now() + ARGV[6] * 1000)
elseif redis.call('PTTL', STATUS) < STATUS_TTL / 2 then
  write_status(state, since)
end
if not is_in_service() then
  return {'out', now(), math.ceil((since - now()) / 1000)}
end

local holder = redis.call('GET', LOCK)
local foreign = holder and not parse_owner(holder)
local layout = foreign and string.match(holder, '^fl(%d+):')
if layout and layout ~= '1' then
  return {'newer', now()}
end
if holder ~= caller then
  if mode == 'poll' then
    -- A poll never adds a queue entry. A delayed poll can arrive after the waiter has left the
    -- queue, and that entry would be orphaned.
    if not redis.call('ZRANK', QUEUE, caller) then
      return {'gone', now()}
    end
  elseif redis.call('ZSCORE', QUEUE, id) and not redis.call('ZRANK', QUEUE, caller) then
    return {'gone', now()}
  end
end

-- Adds the waiter to the queue, or renews its heartbeat there.
local function enqueue()
  if mode == 'poll' then
    -- PEXPIRE comes first, because a server that is out of memory rejects a script whose first
    -- write is ZADD.
    redis.call('PEXPIRE', QUEUE, QUEUE_TTL)
  end
  local alive_until = ID_SCORE_BASE + now() + math.min(ttl, MAX_WAITER_TTL) * 1000
  redis.call('ZADD', QUEUE, parse_ticket(caller), caller, alive_until, id)
  redis.call('PEXPIRE', QUEUE, QUEUE_TTL)
end

read_record()
if holder == caller then
  -- This request may have been delayed past a renewal, so it must not shorten the expiry.
  local left = math.max(ttl, redis.call('PTTL', LOCK))
  if token and token >= min_token then
    redis.call('PEXPIRE', LOCK, left)
    return {'granted', now(), token}
  end
  -- The vote's token is below min_token, so the caller has given the vote up. Pass the vote to a
  -- waiter that is ahead of the caller, if there is one. Otherwise, vote for the caller with a new
  -- token.
  local head = first_waiter()
  if head and head < caller then
    redis.call('DEL', LOCK)
    enqueue()
    holder = hand_over(caller, left, min_token)
  else
    grant(caller, left, min_token)
  end
elseif not holder and redis.call('EXISTS', QUEUE) == 0 then
  grant(caller, ttl, min_token)
  holder = caller
else
  enqueue()
  if not holder then
    holder = hand_over(caller, ttl, min_token)
  end
end
if holder == caller then
  return {'granted', now(), token}
end

-- If this server voted for a waiter that arrived after the caller, tell that waiter to poll. It
-- then gives up the vote, unless it has already won a majority.
local client = holder and parse_owner(holder)
if mode == 'enqueue' and client and caller < holder then
  redis.call('PUBLISH', ARGV[2] .. client, 'poll ' .. holder)
end
local head = first_waiter()
local earlier = foreign or holder and holder < caller or head and head < caller
return {
  'queued', now(), redis.call('PTTL', LOCK), (token or now() - 1000000) + 1,
  (head == caller or not holder) and 1 or 0, foreign and 1 or 0, earlier and 1 or 0
}
