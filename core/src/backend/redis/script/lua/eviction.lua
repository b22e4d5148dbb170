-- Wraps each script that changes a lock, on a server that may evict keys with an expiry. The
-- deadlines key has no expiry, and keeps the expiry of each lock in its cluster slot. If a lock is
-- evicted before that time, EVICTED takes its place, and counts as a foreign holder.
-- A crashed holder or a cooldown leaves its deadline until the slot's next use, and a clock that is
-- set back can make that deadline apply again.
--
--  deadlines  fencelock:~fl1:d:{6mq}  fencelock:stock  1798541636625  the lock's expiry in ms
--                                     7f80…            1798541636625  its exclusive holder
--
-- KEYS: those of the script, then the deadlines.  ARGV: those of the script
local DEADLINES = table.remove(KEYS)
local is_renewal, leases_key = not KEYS[4], KEYS[4] or KEYS[3]

local function clock_ms()
  local time = redis.call('TIME')
  return time[1] * 1000 + math.floor(time[2] / 1000)
end

local function id_in(value)
  return value and string.match(value, '^fl1:(%x+):')
end

local function is_group(value)
  return value and string.sub(value, 1, #GROUP) == GROUP
end

local caller_id = id_in(ARGV[1])
local function has_caller(value)
  return caller_id and (id_in(value) == caller_id
    or is_group(value) and leases_key and redis.call('ZSCORE', leases_key, caller_id))
end

local before = redis.call('GET', KEYS[1])
local deadline = tonumber(redis.call('ZSCORE', DEADLINES, KEYS[1])) or 0
local is_missing = deadline > 0
  and (not before or is_group(before) and leases_key and redis.call('EXISTS', leases_key) == 0)
local until_deadline = is_missing and deadline - clock_ms() or 0
-- A new run doesn't know if the previous one has evicted keys.
if until_deadline > 0 and (IN_GRACE_PERIOD or has_evicted()) then
  -- DEL comes first, because a server that is out of memory still allows it.
  redis.call('DEL', KEYS[1])
  redis.call('SET', KEYS[1], EVICTED, 'PX', until_deadline)
  before, is_missing = EVICTED, false
end

local is_evicted = before == EVICTED
if is_evicted and not is_renewal and caller_id
  and tonumber(redis.call('ZSCORE', DEADLINES, caller_id)) == deadline then
  -- The only holder is restoring or releasing its lease.
  redis.call('DEL', KEYS[1])
end
local left_before = is_evicted and redis.call('PTTL', KEYS[1])
local was_member = is_group(before) and has_caller(before)

local function run_script()
  -- SCRIPT
end
local reply = run_script()
if type(reply) == 'table' and reply.err then
  -- A refused call may have missed a grace period, so its retry needs the deadline.
  return reply
end

-- Only a holder's own request writes a deadline, because a client that keeps none would release its
-- lease and leave the deadline. Another request only removes that of a lock which has changed hands.
local after = redis.call('GET', KEYS[1])
local is_own = was_member and is_group(after) or has_caller(after)
  or is_evicted and after == EVICTED and redis.call('PTTL', KEYS[1]) > left_before
if is_own or is_missing or after ~= before and not (is_group(after) and is_group(before)) then
  -- Before Redis 7.2, time passes during a script, and this order never makes a deadline early.
  local left, ms = redis.call('PTTL', KEYS[1]), clock_ms()
  redis.call('ZREMRANGEBYSCORE', DEADLINES, '0', ms)
  redis.call('ZREM', DEADLINES, KEYS[1], id_in(before) or '', caller_id or '')
  if is_own and id_in(after) then
    redis.call('ZADD', DEADLINES, ms + left, KEYS[1], ms + left, caller_id)
  elseif is_own then
    redis.call('ZADD', DEADLINES, ms + left, KEYS[1])
  end
end
return is_renewal and is_evicted and FORGOTTEN or reply
