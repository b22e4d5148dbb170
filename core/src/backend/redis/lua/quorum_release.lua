-- Gives back the vote of one server, or the place in its queue.
-- ARGV: 1 owner value, 2 start of the channel names, 3 token of the lease (0 = none), 4 '1' to
--   remember that the owner id has ended, 5 ms for which the vote rests after this lease, if any,
--   6 smallest token of a vote that stays, if any
-- Returns 1 if the lease still had this vote, now or at an earlier such call, and otherwise 0.
local me, mine, rest = ARGV[1], tonumber(ARGV[3]), tonumber(ARGV[5] or 0)

local holder = redis.call('GET', LOCK)
read_record()
local stays = ARGV[6] and token and token >= tonumber(ARGV[6])
local ours = holder == me and not stays
if ours and rest > 0 then
  redis.call('PEXPIRE', LOCK, rest)
  redis.call('SET', LOCK, resting(me), 'PX', rest)
elseif ours then
  redis.call('DEL', LOCK)
else
  leave(me)
end

local released = ours
  or token and (mine == token and flag == 'R' or mine < token and mine > lost)
-- The next token must be higher than this one, even if the lease had no vote here.
local noted = ours and math.max(token or 0, mine) > 0 or not holder and mine > (token or 0)
if noted then
  token, flag = math.max(token or 0, mine), ours and 'R' or 'H'
  lost = lost or token - 1
end
local next_holder
if not holder or ours and rest == 0 then
  next_holder = hand_over()
end
if noted and not next_holder then
  write_record(rest)
end
if ARGV[4] == '1' then
  entomb(string.sub(me, 5, 36))
end
return released and 1 or 0
