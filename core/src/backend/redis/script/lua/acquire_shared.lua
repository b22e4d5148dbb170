-- Grants a shared lease, or rejects a try for which the shared leases leave no room, if the lock
-- has no queue and no expired lease. This fast path runs before common.lua, and does the work of
-- `grant` and `group.save` in queue.lua.
if (ARGV[6] or ARGV[4] == 'try') and ARGV[4] ~= 'poll' and not IN_GRACE_PERIOD then
  local LOCK, QUEUE, RECORD, LEASES = KEYS[1], KEYS[2], KEYS[3], KEYS[4]
  local caller, mode, highest_seen, limit = ARGV[1], ARGV[4], ARGV[5], ARGV[6]
  local min_limit = holder and tonumber(string.match(holder, '^' .. GROUP .. '(%d+)$'))
  local is_free = not holder and limit and redis.call('EXISTS', QUEUE, LEASES) == 0

  if is_free or min_limit and redis.call('EXISTS', QUEUE) == 0 then
    local time, id = redis.call('TIME'), string.sub(caller, ID_START, ID_END)
    local now = time[1] * 1000000 + time[2]
    local ms = (now - now % 1000) / 1000

    -- Only a caller that has room gets the token record.
    local record, lock_left = nil, 0
    if is_free then
      record = redis.call('GET', RECORD)
        or string.format('%016d R %016.0f', 0, math.max(now, highest_seen + TOKEN_BLOCK) - 1)
    elseif not redis.call('ZREVRANGEBYSCORE', LEASES, ms, '0')[1] -- No lease has expired.
      and not redis.call('ZSCORE', LEASES, id) then
      local count, own_limit = redis.call('ZCARD', LEASES) / 2, tonumber(limit or 1)
      local is_intact = count > 0 and count % 1 == 0
      if is_intact and count >= own_limit and mode == 'try' then
        return {'busy'}
      elseif is_intact and count < own_limit and count < min_limit then
        limit = own_limit <= min_limit and limit or string.format('%.0f', min_limit)
        lock_left = redis.call('PTTL', LOCK)
        record = lock_left > 0 and redis.call('GET', RECORD)
      end
    end

    local last_token = record and string.match(record, '^(%d+) R %d')
    local ahead = last_token and math.max(last_token, highest_seen) + TOKEN_BLOCK - now
    local ttl = ahead and tonumber(ARGV[3])
    -- A token that is further ahead of the clock needs a longer record; see write_record.
    if ahead and ahead < ttl * 1000 then
      local token = string.format('%016.0f', ahead > 0 and now + ahead or now)
      local left = lock_left > ttl and lock_left or ttl
      local keep = string.format('%d', RECORD_TTL + left)
      -- The record comes first, so that a missing permission can't leave a lease above its token.
      if left < RECENT
        and string.sub(record, 1, RECENT_DIGITS) == string.sub(time[1], 1, RECENT_DIGITS) then
        redis.call('SETRANGE', RECORD, '0', token)
      else
        redis.call('SET', RECORD, token .. string.sub(record, #last_token + 1), 'PX', keep)
      end
      redis.call('ZADD', LEASES, ms + ttl, caller, token, id)
      redis.call('PEXPIRE', LEASES, keep)
      -- The ttl is passed as text where possible, which saves a conversion.
      redis.call('SET', LOCK, GROUP .. limit, 'PX', left == ttl and ARGV[3] or left)
      return token
    end
  end
end
