-- Removes the vote of a failed round, but never the vote of a later round.
-- ARGV: 2 round, 3 '1' to leave a tombstone
if holder == caller and round <= tonumber(ARGV[2]) then
  redis.call('DEL', LOCK)
end
if ARGV[3] == '1' then
  set_mark('ended ' .. id, TOMBSTONE_TTL)
end
return 1
