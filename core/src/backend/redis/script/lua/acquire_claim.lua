-- Claims the caller's exclusive reservation, or answers a retry whose first reply was lost. Each
-- handover waits for a claim, so this runs before common.lua. The later files use `holder` too.
local holder = redis.call('GET', KEYS[1])
if holder == ARGV[1] then
  local LOCK, RECORD, ttl = KEYS[1], KEYS[3], ARGV[3]
  local token, flag = string.match(redis.call('GET', RECORD) or '', '^(%d+) (%u) %d[-%d]* ?%x*$')
  -- The request may have been delayed past a renewal, so it must not shorten the expiry.
  redis.call('PEXPIRE', LOCK, math.max(ttl, redis.call('PTTL', LOCK)))
  if flag == 'W' then
    redis.call('SETRANGE', RECORD, FLAG_OFFSET, 'H')
  end
  if token then
    return {'granted', tonumber(token)}
  end
end
