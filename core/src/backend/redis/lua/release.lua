-- Releases a lease, withdraws a waiter, or cleans up after a loss, if release_fast.lua did not.
-- `holder` comes from release_fast.lua.
-- ARGV: 1 owner value, 2 start of the channel names, 3 token (0 = none known), 4 '1' to remember
--   that the owner id has ended, 5 ms for which the lock rests after this lease, if it does
-- Returns 'released', 'lost' or 'unknown'. The token decides this, because a late request may have
-- granted the lock to the same owner id again.
-- Redis calls: no queue 4, with a handover 10.
local me, mine, rest = ARGV[1], tonumber(ARGV[3]), tonumber(ARGV[5] or 0)
local id = string.sub(me, 5, 36)

local ours = holder == me
local least = holder and tonumber(string.match(holder, '^fl1:limit:(%d+)$'))
read_record()
-- For a lease that shares the lock: its token, and true if it still lasts. The token stays until
-- the next look.
local its, lasts
if not ours and select(3, shape(me)) > 1 then
  its = tonumber(redis.call('ZSCORE', LEASES, id) or nil)
  lasts = its and least and tonumber(redis.call('ZSCORE', LEASES, me) or 0) * 1000 > now()
end
if ours and rest > 0 then
  redis.call('PEXPIRE', LOCK, rest)
  redis.call('SET', LOCK, resting(me), 'PX', rest)
elseif ours then
  redis.call('DEL', LOCK)
elseif lasts then
  redis.call('ZREM', LEASES, me)
  if rest > 0 then
    redis.call('ZADD', LEASES, math.floor(now() / 1000) + rest, resting(me))
  else
    redis.call('ZREM', LEASES, id)
  end
else
  leave(me)
end

local verdict
if lasts and mine == its or ours and (not token or mine == token) then
  verdict = 'released'
elseif its and mine == its then
  verdict = redis.call('ZSCORE', LEASES, resting(me)) and 'released' or 'lost'
elseif not token or mine > token then
  verdict = 'unknown'
elseif mine == lost then
  verdict = 'lost'
elseif mine == token then
  verdict = flag == 'R' and 'released' or 'lost'
elseif mine > lost then
  verdict = 'released'
else
  verdict = redis.call('ZSCORE', QUEUE, ARGV[3]) and 'released' or 'unknown'
end

-- This comes before the next grant, which would otherwise count this lease as lost.
if ours then
  if token then
    token, flag = math.max(token, mine), 'R'
  elseif mine > 0 then
    token, flag, lost = mine, 'R', mine - 1
  end
end
if least then
  open_group(least)
end
if least or not holder or ours and rest == 0 then
  hand_over()
end
if group then
  group.settle(lasts)
elseif ours and token and not has_granted then
  write_record(rest)
end
-- The record says nothing about leases older than a lost one, so a repeated release needs a receipt.
if lasts and mine == its and mine < (lost or 0) then
  entomb(ARGV[3])
end
if ARGV[4] == '1' then
  entomb(id)
end
return verdict
