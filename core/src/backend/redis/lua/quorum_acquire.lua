-- Asks one server of a quorum for its vote.
-- ARGV: 1 owner value, 2 channel prefix, 3 ttl ms, 4 mode: enqueue | poll | try, 5 smallest token
--   that counts, 6 rank in the queue: first | ticket | last, 7 ms for which a server without a
--   status of this run stays out of service, 8 '1' to count that time from the server's start
-- Returns {result, server microseconds, run id, ...}:
--   'granted', token; 'out'; 'gone'; 'newer';
--   'queued', holder's remaining ms, smallest token of a later vote, 1 if first in the queue,
--     1 if the holder is foreign;
--   'taken' (only for a try), the holder's owner id if it is a later try, or else ''
local caller, ttl, mode, min_token = ARGV[1], tonumber(ARGV[3]), ARGV[4], tonumber(ARGV[5])
local id, rank = string.sub(caller, 5, 36), ARGV[6]

local function reply(result, ...)
  return {result, now(), run_id, ...}
end

read_status()
if not run_id then
  return redis.error_reply(NO_INFO_ERROR)
end
update_status(ARGV[7], ARGV[8] == '1')
if not is_in_service() then
  return reply('out')
end

local holder = redis.call('GET', LOCK)
local foreign = holder and not parse_owner(holder)
local layout = foreign and string.match(holder, '^fl(%d+):')
if layout and layout ~= '1' then
  return reply('newer')
end
-- A poll never adds a queue entry, because it can arrive after the waiter has left. An owner id
-- without a queue entry is a tombstone.
if holder ~= caller and (mode == 'poll' or redis.call('ZSCORE', QUEUE, id))
  and not redis.call('ZRANK', QUEUE, caller) then
  return reply('gone')
end

read_record()
local vote_ttl = ttl
if holder == caller then
  -- This request may have been delayed past a renewal, so it must not shorten the expiry.
  vote_ttl = math.max(ttl, redis.call('PTTL', LOCK))
  if token and token >= min_token then
    redis.call('PEXPIRE', LOCK, vote_ttl)
    write_record(vote_ttl)
    -- A new client misses messages until it has subscribed, so repeat the one about this vote.
    local first = mode == 'poll' and rank ~= 'first' and first_waiter()
    if first and first < caller then
      wake(caller)
    end
    return reply('granted', token)
  end
  -- The vote's token is below min_token, so the caller has given the vote up. The first waiter gets
  -- it with a new token, and that may be the caller.
  redis.call('DEL', LOCK)
  holder = nil
end

if mode ~= 'try' and (holder or first_waiter()) then
  if mode == 'poll' then
    -- PEXPIRE comes first, because a server that is out of memory rejects a script whose first
    -- write is ZADD.
    redis.call('PEXPIRE', QUEUE, QUEUE_TTL)
  end
  local order = rank == 'first' and 0 or rank == 'last' and 2 ^ 52 or parse_ticket(caller)
  local alive_until = ID_SCORE_BASE + now() + math.min(ttl, MAX_WAITER_TTL) * 1000
  redis.call('ZADD', QUEUE, order, caller, alive_until, id)
  redis.call('PEXPIRE', QUEUE, QUEUE_TTL)
end
holder = holder or hand_over(caller, vote_ttl, min_token)
if not holder and not first_waiter() then
  grant(caller, vote_ttl, min_token, mode == 'try')
  holder = caller
end
if holder == caller then
  return reply('granted', token)
end

local is_holder_later = holder and not foreign and caller < holder
if mode == 'try' then
  -- Only a try gives way to an earlier try. A waiter wouldn't know of it, because it doesn't queue.
  return reply('taken', is_holder_later and flag == 'T' and string.sub(holder, 5, 36) or '')
end
-- A holder that polls gives up the vote, unless it has already won a majority.
if rank == 'first' or mode == 'enqueue' and is_holder_later then
  wake(holder)
end
local is_first = not holder or first_live_waiter(caller) == caller
return reply('queued', redis.call('PTTL', LOCK), (token or now() - SECOND) + 1,
  is_first and 1 or 0, foreign and 1 or 0)
