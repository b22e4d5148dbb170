-- Gives an exclusive lease to a new owner, with a new token. The lock is never free in between.
-- If the lease already has the new owner id, it keeps its token.
-- ARGV: 1 new owner value, 2 channel prefix, 3 ttl ms, 4 old owner id, 5 old token,
--   6 '1' to leave a tombstone for the old owner id
-- Returns {'granted', token}, or {'busy'} if the old lease has ended.
local caller, ttl, old_id, old_token = ARGV[1], tonumber(ARGV[3]), ARGV[4], tonumber(ARGV[5])
local id = owner_id(caller)

local holder = redis.call('GET', LOCK)
if not holder or not parse_owner(holder) or is_cooldown(holder) then
  return {'busy'}
end
local holder_id = owner_id(holder)
read_record()
if holder_id == old_id then
  -- A delayed acquire may have granted the lock to the old owner id again.
  local is_other_lease = record.token and record.token ~= old_token
  local has_withdrawn = redis.call('ZSCORE', QUEUE, id)
  if is_other_lease or has_withdrawn then
    return {'busy'}
  end
  record.token = old_token
elseif holder_id ~= id then
  return {'busy'}
end

if holder_id == id then
  -- This request may have been delayed past a renewal, so it must not shorten the expiry.
  ttl = math.max(ttl, redis.call('PTTL', LOCK))
end
if holder_id ~= id or not record.token then
  record.token = math.max(old_token + TOKEN_BLOCK, now())
  assert(record.token + TOKEN_BLOCK <= 2^53, 'the stored token of this lock is damaged')
  -- As after any grant, the waiters must know the new expiry and the new claim window.
  wake_each_client()
end
-- PEXPIRE comes first, because a server that is out of memory still allows it.
redis.call('PEXPIRE', LOCK, ttl)
redis.call('SET', LOCK, caller, 'PX', ttl)
record.flag, record.lost_token = 'H', record.lost_token or record.token - 1
write_record(ttl)
if ARGV[6] == '1' then
  add_tombstone(old_id)
end
return {'granted', record.token}
