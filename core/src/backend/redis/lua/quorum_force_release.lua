-- Takes the vote from a lease that an inspection showed, even from a foreign one. It never takes
-- the vote from the next lease.
-- ARGV: 1 the shown value, 2 channel prefix
-- Returns 1, or 0 if the vote has another value now.
if redis.call('GET', LOCK) ~= ARGV[1] then
  return 0
end
read_record()
redis.call('DEL', LOCK)
-- The record's flag stays H, so this lease counts as lost.
local client = parse_owner(ARGV[1])
if client then
  redis.call('PUBLISH', ARGV[2] .. client, 'lost ' .. ARGV[1])
end
hand_over()
return 1
