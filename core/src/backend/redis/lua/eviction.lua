-- Wraps each script that changes a lock, on a server that evicts only keys with an expiry. The
-- deadlines key has no expiry, and keeps the expiry of each lock in its cluster slot. If a lock
-- disappears before that time, EVICTED or DELETED takes its place, and counts as a foreign holder.
--
--  deadlines  fencelock:~fl1:d:{6mq}  fencelock:stock  1798541636625  the lock's expiry in ms
--                                     7f80…            1798541636625  its exclusive holder
--
-- KEYS: those of the script, then the deadlines.  ARGV: those of the script
local DEADLINES = table.remove(KEYS)
local is_renewal, leases_key = not KEYS[4], KEYS[4] or KEYS[3]
local caller_id = string.sub(ARGV[1], ID_START, ID_END)
local clock = redis.call('TIME')
local clock_ms = clock[1] * 1000 + math.floor(clock[2] / 1000)

local function is_group(value)
  return value and string.sub(value, 1, #GROUP) == GROUP
end

local before = redis.call('GET', KEYS[1])
local deadline = tonumber(redis.call('ZSCORE', DEADLINES, KEYS[1])) or 0
if deadline > clock_ms
  and (not before or is_group(before) and leases_key and redis.call('EXISTS', leases_key) == 0) then
  -- An eviction looks like a DEL, unless the server has never evicted a key.
  before = info_field('stats', 'evicted_keys') == '0' and DELETED or EVICTED
  -- DEL comes first, because a server that is out of memory still allows it.
  redis.call('DEL', KEYS[1])
  redis.call('SET', KEYS[1], before, 'PX', deadline - clock_ms)
end

local is_evicted = before == EVICTED
if is_evicted and not is_renewal
  and tonumber(redis.call('ZSCORE', DEADLINES, caller_id)) == deadline then
  -- The only holder is restoring or releasing its lease.
  redis.call('DEL', KEYS[1])
end
local left_before = redis.call('PTTL', KEYS[1])

local function run_script()
  -- SCRIPT
end
local reply = run_script()

-- A lease of another client only gets a deadline from that client, because an older build would
-- release its lease and leave the deadline. Before Redis 7, time passes during a script.
local after, left = redis.call('GET', KEYS[1]), redis.call('PTTL', KEYS[1])
local is_callers = after and string.sub(after, ID_START, ID_END) == caller_id
-- The claim of a short lease doesn't move the expiry of its reservation.
if after ~= before or math.abs(left - left_before) > 2 or is_callers and deadline <= clock_ms then
  redis.call('ZREMRANGEBYSCORE', DEADLINES, '0', clock_ms)
  redis.call('ZREM', DEADLINES, KEYS[1], string.sub(before or '', ID_START, ID_END), caller_id)
  if after == EVICTED or is_group(after) then
    redis.call('ZADD', DEADLINES, clock_ms + left, KEYS[1])
  elseif is_callers then
    redis.call('ZADD', DEADLINES, clock_ms + left, KEYS[1], clock_ms + left, caller_id)
  end
end
return is_renewal and is_evicted and FORGOTTEN or reply
