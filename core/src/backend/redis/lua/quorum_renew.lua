-- Renews one vote. It never shortens the vote, and never recreates an expired one.
-- KEYS: lock, token record.  ARGV: 1 owner value, 2 ttl ms, 3 token of the lease, 16 digits
-- Returns {1 = renewed for a full ttl, or 0 = the lease has no vote here; server microseconds}
local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]
if redis.call('GET', KEYS[1]) ~= ARGV[1] then
  return {0, now}
end
local left = math.max(tonumber(ARGV[2]), redis.call('PTTL', KEYS[1]))
local record, record_ttl = redis.call('GET', KEYS[2]), 600000 + left
redis.call('PEXPIRE', KEYS[1], left)
-- Tokens are padded to 16 digits, so string comparison gives their numeric order.
if record and string.sub(record, 1, 16) >= ARGV[3] then
  redis.call('PEXPIRE', KEYS[2], record_ttl)
else
  local lost_token = record and string.sub(record, 20) or string.format('%016.0f', ARGV[3] - 1)
  redis.call('SET', KEYS[2], ARGV[3] .. ' H ' .. lost_token, 'PX', record_ttl)
end
return {1, now}
