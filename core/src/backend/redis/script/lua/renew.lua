-- Renews one lease. It never shortens the lease, and never creates the lock again.
-- KEYS: lock, token record, and with a limit above 1 also the leases; see common.lua
-- ARGV: 1 owner value, 2 ttl ms, 3 token
-- Returns 1 if the lease now lasts for at least a full ttl, 0 if it has ended, or FLUSHED if the
-- token record has no trace of it, as after a flush.
-- Redis calls: usually 5, and 10 if the lease shares the lock.
local left, flag = tonumber(ARGV[2]), 'H'
local holder = redis.call('GET', KEYS[1])

-- A replica that has never seen the token can't know if the lease has ended, so this makes it fail
-- with READONLY, by a write that changes nothing. No other rejection may hide a loss.
local function ended()
  local token = tonumber(ARGV[3])
  local newest, lost = string.match(redis.call('GET', KEYS[2]) or '', '^(%d+) %u (%d+)')
  local is_unseen = (tonumber(newest) or 0) < token
  local reply = is_unseen and redis.pcall('SETRANGE', KEYS[2], '0', '')
  if type(reply) == 'table' and string.find(reply.err, 'READONLY') then
    redis.call('SETRANGE', KEYS[2], '0', '')
  end
  -- After a flush, another shared lease may have begun a new record, which counts all earlier tokens
  -- as lost. A later loss looks the same, so restore.lua looks for a tombstone.
  return refusal() or (is_unseen or KEYS[3] and tonumber(lost) > token) and FLUSHED or 0
end

if holder == ARGV[1] then
  left = math.max(left, redis.call('PTTL', KEYS[1]))
  redis.call('PEXPIRE', KEYS[1], left)
elseif KEYS[3] and holder and string.sub(holder, 1, #GROUP) == GROUP then
  local time, expiry = redis.call('TIME'), redis.call('ZSCORE', KEYS[3], ARGV[1])
  local ms = time[1] * 1000 + math.floor(time[2] / 1000)
  if not expiry or tonumber(expiry) <= ms then
    return ended()
  end
  -- The lock lasts as long as the longest lease. This script runs without common.lua to save time,
  -- so math.ceil stands for lease_expiry.
  expiry, flag = math.max(math.ceil(expiry), ms + left), 'R'
  left = math.max(expiry - ms, redis.call('PTTL', KEYS[1]))
  redis.call('PEXPIRE', KEYS[1], left)
  redis.call('PEXPIRE', KEYS[3], RECORD_TTL + left)
  redis.call('ZADD', KEYS[3], expiry, ARGV[1])
else
  return ended()
end
-- The record's expiry only rises, because its token may be ahead of the clock; see write_record.
-- Raising it once in 100 s is enough.
local record_left = redis.call('PTTL', KEYS[2])
if record_left == -2 then
  local time = redis.call('TIME')
  local ahead = math.floor(ARGV[3] / 1000) - time[1] * 1000 - math.floor(time[2] / 1000)
  local text = string.format('%016.0f %s %016.0f', ARGV[3], flag, ARGV[3] - 1)
  redis.call('SET', KEYS[2], text, 'PX', RECORD_TTL + math.max(left, ahead))
elseif record_left < RECORD_TTL - RECENT + left then
  redis.call('PEXPIRE', KEYS[2], RECORD_TTL + left)
elseif KEYS[3] then
  -- A shared lease's release leaves the record as it is, so only this write ends its tracking.
  redis.call('PEXPIRE', KEYS[2], record_left)
end
-- A write ends the tracking of a key, and this read begins it again; see node/tracked.rs.
redis.call('EXISTS', KEYS[1], KEYS[3] or KEYS[1])
return 1
