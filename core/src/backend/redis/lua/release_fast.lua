-- Releases a lock that has no queue. This fast path runs before common.lua, to save the cost of
-- defining that file's functions.
-- KEYS and ARGV: see common.lua and release.lua.
-- The client asks for a tombstone whenever one of its acquire requests may still be in flight.
-- Without one, the lock can't have been granted to this owner id a second time. The token record
-- therefore belongs to this lease, and its token needs no check.
local holder = redis.call('GET', KEYS[1])
if holder == ARGV[1] and ARGV[4] == '0' and not ARGV[5]
  -- EXISTS counts the queue key twice here, so 1 means that the record exists and the queue
  -- doesn't.
  and redis.call('EXISTS', KEYS[2], KEYS[2], KEYS[3]) == 1 then
  redis.call('DEL', KEYS[1])
  redis.call('SETRANGE', KEYS[3], '17', 'R')
  return 'released'
end
