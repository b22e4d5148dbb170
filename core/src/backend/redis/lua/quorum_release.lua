-- Gives back the vote of one server, or removes the waiter's queue entry.
-- ARGV: 1 owner value, 2 channel prefix, 3 token of the lease (0 = none), 4 '1' to leave a
--   tombstone, 5 cooldown in ms, if any
-- Returns 1 if the lease still had this vote when it was first released, and otherwise 0.
local caller, caller_token, cooldown = ARGV[1], tonumber(ARGV[3]), tonumber(ARGV[5] or 0)

local holder = redis.call('GET', LOCK)
read_record()
local is_holder = holder == caller
if is_holder and cooldown > 0 then
  redis.call('PEXPIRE', LOCK, cooldown)
  redis.call('SET', LOCK, cooldown_value(caller), 'PX', cooldown)
  -- No script runs when the cooldown ends, so the first waiter must find out when to poll.
  wake(first_live_waiter())
elseif is_holder then
  redis.call('DEL', LOCK)
else
  local was_first = first_waiter() == caller
  dequeue(caller)
  if was_first and holder then
    -- Only the first waiter polls when a cooldown or the vote of a crashed holder expires.
    wake(first_live_waiter())
  end
end

local released = is_holder
  or token and (caller_token == token and flag == 'R'
    or caller_token < token and caller_token > lost_token)
-- Record the lease's token even if the lease had no vote here, so that the next token is higher.
local must_record = is_holder and math.max(token or 0, caller_token) > 0
  or not holder and caller_token > (token or 0)
if must_record then
  token, flag = math.max(token or 0, caller_token), is_holder and 'R' or 'H'
  lost_token = lost_token or token - 1
end
local next_holder
if not holder or is_holder and cooldown == 0 then
  next_holder = hand_over()
end
if must_record and not next_holder then
  write_record(cooldown)
end
if ARGV[4] == '1' then
  add_tombstone(string.sub(caller, 5, 36))
end
return released and 1 or 0
