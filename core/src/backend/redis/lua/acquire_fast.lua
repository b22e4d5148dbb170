-- Grants a free lock that has no queue, which is the most common case. This fast path runs before
-- common.lua, because just defining that file's functions would double the script's run time.
-- KEYS and ARGV: see common.lua, queue.lua and acquire.lua.
if ARGV[4] ~= 'poll' and not ARGV[6] and redis.call('EXISTS', KEYS[1], KEYS[2]) == 0 then
  local time, record = redis.call('TIME'), redis.call('GET', KEYS[3])
  local TOKEN_BLOCK = 16
  local token = string.format('%010d%06d', time[1], time[2])
  local keep = tonumber(ARGV[3])
  if token - ARGV[5] < TOKEN_BLOCK then
    -- The token is ahead of the clock, so the record must last longer; see write_record.
    keep = math.max(keep, math.floor((ARGV[5] - token) / 1000))
    token = string.format('%016.0f', ARGV[5] + TOKEN_BLOCK)
  end
  record = record or string.format('%016d R %016.0f', 0, token - 1)
  local released = string.sub(record, 17, 19) == ' R ' and tonumber(string.sub(record, 1, 16))
  if released and token - released >= TOKEN_BLOCK then
    redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[3])
    if string.sub(record, 1, 8) == string.sub(time[1], 1, 8) and keep < 100000 then
      -- The token record was written within the last 100 s, with a ttl of ten minutes. It outlives
      -- this lease, so it needs no new expiry.
      redis.call('SETRANGE', KEYS[3], '0', token .. ' H')
    else
      redis.call('SET', KEYS[3], token .. ' H ' .. string.sub(record, 20), 'PX', 600000 + keep)
    end
    return token
  end
end
