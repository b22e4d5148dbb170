-- Releases a lock that has no queue. This fast path runs before common.lua, for the same reason as
-- acquire_fast.lua.
-- KEYS and ARGV: see common.lua and release.lua.
-- If no tombstone is needed, every request that could grant this lease has got its reply.
-- Then the record is about this lease, and its token needs no check.
local holder = redis.call('GET', KEYS[1])
if holder == ARGV[1] and ARGV[4] == '0' and not ARGV[5]
  -- EXISTS counts a key each time it is named. So 1 means that only the record exists.
  and redis.call('EXISTS', KEYS[2], KEYS[2], KEYS[3]) == 1 then
  redis.call('DEL', KEYS[1])
  redis.call('SETRANGE', KEYS[3], '17', 'R')
  return 'released'
end
