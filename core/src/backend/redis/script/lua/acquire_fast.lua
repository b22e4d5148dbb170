-- Grants a free lock that has no queue, which is the most common case. This fast path runs before
-- common.lua, because just defining that file's functions would double the script's run time.
-- common.lua describes the keys and the token record, and acquire.lua the arguments. The block
-- keeps these names from the files that follow.
do
  local LOCK, QUEUE, RECORD = KEYS[1], KEYS[2], KEYS[3]
  local caller, ttl, mode, highest_seen, limit = ARGV[1], ARGV[3], ARGV[4], ARGV[5], ARGV[6]
  -- The positions in a record such as '1798541606625175 R 1798541606625174', counted from 1.
  local FLAG_START, FLAG_END = 17, 19

  if mode ~= 'poll' and not limit and not IN_GRACE_PERIOD and redis.call('EXISTS', LOCK, QUEUE) == 0 then
    local time, record = redis.call('TIME'), redis.call('GET', RECORD)
    local seconds, micros = time[1], time[2]
    local token = string.format('%010d%06d', seconds, micros)
    local keep = tonumber(ttl)
    if token - highest_seen < TOKEN_BLOCK then
      -- The token is ahead of the clock, so the record must last longer; see write_record.
      keep = math.max(keep, math.floor((highest_seen - token) / 1000))
      token = string.format('%016.0f', highest_seen + TOKEN_BLOCK)
    end
    record = record or string.format('%016d R %016.0f', 0, token - 1)
    local is_released = string.sub(record, FLAG_START, FLAG_END) == ' R '
    local last_token = is_released and tonumber(string.sub(record, 1, TOKEN_END))
    if last_token and token - last_token >= TOKEN_BLOCK then
      redis.call('SET', LOCK, caller, 'PX', ttl)
      local is_recent = string.sub(record, 1, RECENT_DIGITS) == string.sub(seconds, 1, RECENT_DIGITS)
      if is_recent and keep < RECENT then
        -- The record's own ttl outlives this lease, so the record needs no new expiry.
        redis.call('SETRANGE', RECORD, '0', token .. ' H')
      else
        local lost_tokens = string.sub(record, FLAG_END + 1)
        redis.call('SET', RECORD, token .. ' H ' .. lost_tokens, 'PX', RECORD_TTL + keep)
      end
      return token
    end
  end
end
