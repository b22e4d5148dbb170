-- Asks one server for its vote.
-- ARGV: 2 ttl ms, 3 longest ttl ms, 4 round, 5 mode: try | first | again | behind. With 'behind',
--   the caller only registers as a waiter, because another waiter of its client comes first
-- Returns {result, run id, number, start of the holder's value}. The result is 'out', 'gone',
--   'granted' with a token, or 'taken' or 'wanted' with the microseconds since the last vote.
local WAITER_TTL = 1000
-- Tokens use a coarse clock, so that the servers usually choose the same one.
local TICK = 10000
local ttl, new_round, mode = tonumber(ARGV[2]), tonumber(ARGV[4]), ARGV[5]

read_status()
if not run_id then
  return redis.error_reply(NO_INFO_ERROR)
end
update_status(ARGV[3])
if state ~= 'in' then
  return {'out', run_id, 0, ''}
end

if holder == caller and token > 0 then
  extend(LOCK, ttl)
  round = math.max(round, new_round)
elseif has_mark('ended ' .. id) or has_mark('revoked ' .. id) then
  return {'gone', run_id, 0, ''}
elseif holder or mode == 'behind' or has_mark('reserved')
  or mode ~= 'again' and is_wanted(mode == 'try') then
  if mode ~= 'try' then
    set_mark(id, WAITER_TTL)
    redis.call('ZADD', NOTES, 'NX', now, caller)
  end
  local age = math.max(now - voted_at, 0)
  return {holder and 'taken' or 'wanted', run_id, age, string.sub(holder or '', 1, 36)}
else
  token, round, voted_at = math.max(token + TOKEN_BLOCK, now - now % TICK), new_round, now
  assert(token + TOKEN_BLOCK <= 2 ^ 53, 'the stored token of this lock is damaged')
  redis.call('SET', LOCK, caller, 'PX', ttl)
end
write_record()
return {'granted', run_id, token, ''}
