-- Releases a lease, removes a waiter from the queue, or cleans up after a lost lease. This runs
-- only if release_fast.lua didn't handle the call.
-- `holder` comes from release_fast.lua.
-- ARGV: 1 owner value, 2 channel prefix, 3 token (0 = none known), 4 '1' to leave a tombstone,
--   5 cooldown in ms, if any
-- Returns 'released', 'lost', 'unknown', or 'superseded' if a later lease has followed without a
-- recorded loss. The result depends on the token, not the owner id, because a delayed acquire
-- request may have granted the lock to the same owner id again.
-- The ids of the client's own waiters follow, if the client must wake them itself.
-- Redis calls: no queue 4, with a handover 10.
local caller, caller_token, cooldown = ARGV[1], tonumber(ARGV[3]), tonumber(ARGV[5] or 0)
local id = string.sub(caller, 5, 36)

local is_holder = holder == caller
local min_limit = holder and tonumber(string.match(holder, '^fl1:limit:(%d+)$'))
read_record()
-- lease_token and is_live are set only for a shared lease. An expired lease keeps its token in
-- LEASES until load_group removes it.
local lease_token, is_live
if not is_holder and select(3, parse_owner(caller)) > 1 then
  lease_token = tonumber(redis.call('ZSCORE', LEASES, id) or nil)
  is_live = lease_token and min_limit
    and math.ceil(redis.call('ZSCORE', LEASES, caller) or 0) * 1000 > now()
end
if is_holder and cooldown > 0 then
  redis.call('PEXPIRE', LOCK, cooldown)
  redis.call('SET', LOCK, cooldown_value(caller), 'PX', cooldown)
elseif is_holder then
  redis.call('DEL', LOCK)
elseif is_live then
  -- Each call changes both entries of the lease, because a missing permission may stop the script.
  redis.call('ZREM', LEASES, caller, id)
  if cooldown > 0 then
    local expiry = math.floor(now() / 1000) + cooldown
    redis.call('ZADD', LEASES, expiry, cooldown_value(caller), lease_token, id)
  end
else
  dequeue(caller)
end

local reply
if is_live and caller_token == lease_token
  or is_holder and (not token or caller_token == token) then
  reply = 'released'
elseif lease_token and caller_token == lease_token then
  reply = redis.call('ZSCORE', LEASES, cooldown_value(caller)) and 'released' or 'lost'
elseif not token or caller_token > token then
  reply = 'unknown'
elseif caller_token == lost_token or caller_token > 0
  and (string.find(unclaimed, ARGV[3]) or redis.call('ZSCORE', QUEUE, '-' .. ARGV[3])) then
  reply = 'lost'
elseif caller_token == token then
  reply = flag == 'R' and 'released' or 'lost'
elseif caller_token > lost_token then
  reply = 'superseded'
else
  reply = redis.call('ZSCORE', QUEUE, ARGV[3]) and 'released' or 'unknown'
end

-- Mark the lease as released before the handover. Otherwise, `grant` would record it as lost.
if is_holder then
  if token then
    token, flag = math.max(token, caller_token), 'R'
  elseif caller_token > 0 then
    token, flag, lost_token = caller_token, 'R', caller_token - 1
  end
end
if min_limit then
  load_group(min_limit)
elseif not holder then
  end_reservations()
end
if min_limit or not holder or is_holder and cooldown == 0 then
  hand_over()
elseif is_holder or is_cooldown(holder) then
  hand_over(nil, nil, true)
end
if group then
  group.save(is_live)
elseif is_holder and token and not has_granted then
  write_record(cooldown)
end
-- The token record can't tell if a lease older than lost_token was released. Store a receipt, so
-- that a retry of this release also returns 'released'.
if is_live and caller_token == lease_token and caller_token < (lost_token or 0) then
  add_tombstone(ARGV[3])
end
if ARGV[4] == '1' then
  add_tombstone(id)
end
return reply .. unreached
