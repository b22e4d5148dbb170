-- Stores a lease or a cooldown again that the server has forgotten, so that it keeps rivals out. A
-- lease stays lost, and takes nothing from a holder that has entered in this run.
-- KEYS: those of common.lua, and the tombstones of force_release.lua
-- ARGV: 1 owner value, 2 channel prefix, 3 ms to last, 4 token, 5 for a cooldown the number of the
--   run that has it and otherwise '', 6 the grace period in ms if the lease has missed its deadline
--   and otherwise '', 7 the number of this run, 8 its start; see run.lua
-- Returns 1 if the lock now lasts that long, 2 if a rival has it, or 0 if the lease had ended.
local lease, left, token = ARGV[1], tonumber(ARGV[3]), tonumber(ARGV[4])
local id, wants_cooldown, run_start = owner_id(lease), ARGV[5] ~= '', tonumber(ARGV[8])
local late_grace = tonumber(ARGV[6])
local _, _, limit = parse_owner(lease)
local value = wants_cooldown and cooldown_value(lease) or lease
local holder = redis.call('GET', LOCK)
local min_limit = parse_min_limit(holder)
local own_score = limit > 1 and redis.call('ZSCORE', LEASES, value)
local has_key = holder == value or own_score and is_live(own_score)
if ARGV[5] == ARGV[7] then
  return 1
elseif late_grace and not has_key and now() - run_start >= late_grace * 1000 then
  -- Others may have held the lock since, so only a run that has admitted none takes a late lease.
  return refusal() or 0
end

-- A token is at least the time of its grant, so this run has made no grant if all are lower.
read_record()
local is_inherited = record.token and record.token < run_start

-- Older data can still have the caller's queue entry. After its removal, only a tombstone can have
-- the owner id, and that means that a DEL or the release has come before this request.
dequeue(lease)
local has_tombstone = redis.call('ZSCORE', KEYS[5], id)
  or tonumber(redis.call('ZSCORE', KEYS[5], 'all') or 0) >= math.floor(token / 1000)
  or not wants_cooldown and redis.call('ZSCORE', QUEUE, id)
local was_deleted = not holder and has_key
local has_successor = limit == 1 and (is_inherited or late_grace) and (record.token or 0) > token
if has_tombstone or was_deleted or has_successor then
  return 0
elseif holder == value or holder == EVICTED then
  left = math.max(left, redis.call('PTTL', LOCK))
  if holder == EVICTED then
    redis.call('PEXPIRE', LOCK, left)
    return 1
  end
end

-- Holders that exclude the caller had ended before its grant, if their tokens are lower.
if holder and not (min_limit and limit > 1) then
  local is_own = parse_owner(holder) and owner_id(holder) == id
  local has_ended = (min_limit or parse_owner(holder)) and is_inherited and record.token < token
  if not is_own and not has_ended then
    return 2
  end
  redis.call('DEL', LOCK)
  min_limit = nil
end
if min_limit then
  left = math.max(left, lease_expiry(own_score or 0) - now_ms())
  redis.call('ZREM', LEASES, lease, value, id)
  load_group(min_limit)
else
  end_reservations()
end
if limit > 1 and not group then
  load_group()
end

-- A lease that the record shows as held has ended without a release too.
local lost_token = record.flag ~= 'R' and record.token or record.lost_token
record.token, record.flag = math.max(record.token or 0, token), 'R'
record.lost_token = math.max(lost_token or 0, token)
if limit > 1 then
  -- Older data may fill the group with holders that have left, so the limit doesn't apply.
  group.add(value, now_ms() + left, token, limit)
  group.save()
else
  redis.call('SET', LOCK, value, 'PX', left)
  write_record(left)
end
return 1
