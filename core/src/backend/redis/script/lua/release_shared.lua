-- Releases a shared lease, if the lock has no queue and no expired lease. This fast path runs
-- before common.lua.
if holder and holder ~= ARGV[1] and ARGV[4] == '0' and not ARGV[5]
  and string.sub(holder, 1, #GROUP) == GROUP and redis.call('EXISTS', KEYS[2]) == 0 then
  local LOCK, RECORD, LEASES = KEYS[1], KEYS[3], KEYS[4]
  local caller, token = ARGV[1], ARGV[3]
  -- The position of the newest lost token in the record, counted from 1.
  local LOST_START, LOST_END = 20, 35

  -- The token must be that of the stored lease, which no later grant can have replaced if the token
  -- is the newest one. A token below a lost one needs a receipt. Their 16 digits compare as text.
  local record = redis.call('GET', RECORD)
  if record and (token == string.sub(record, 1, TOKEN_END)
    or token >= string.sub(record, LOST_START, LOST_END)
    and token == redis.call('ZSCORE', LEASES, string.sub(caller, ID_START, ID_END))) then
    local time, count = redis.call('TIME'), redis.call('ZCARD', LEASES) / 2
    local ms = math.floor(time[1] * 1000 + time[2] / 1000)
    if count == 1 and tonumber(redis.call('ZSCORE', LEASES, caller) or 0) > ms then
      redis.call('DEL', LOCK, LEASES)
      return 'released'
    end
    local rank = count % 1 == 0 and redis.call('ZRANK', LEASES, caller)
    if rank and not redis.call('ZREVRANGEBYSCORE', LEASES, ms, '0')[1] then
      redis.call('ZREM', LEASES, caller, string.sub(caller, ID_START, ID_END))
      if rank == count - 1 then
        -- This was the longest lease, so the lock now ends with the one before it.
        local longest = redis.call('ZRANGE', LEASES, rank - 1, rank - 1, 'WITHSCORES')[2]
        redis.call('PEXPIRE', LOCK, math.ceil(longest) - ms)
      end
      return 'released'
    end
  end
end
