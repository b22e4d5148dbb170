-- Releases a lock that has no queue. This fast path runs before common.lua, to save the cost of
-- defining that file's functions.
-- common.lua describes the keys and the token record, and release.lua the arguments. The block
-- keeps all names but `holder` from the files that follow.
-- The client asks for a tombstone whenever one of its acquire requests may still be in flight.
-- Without one, the lock can't have been granted to this owner id a second time. The token record
-- therefore belongs to this lease, and its token needs no check.
local holder
do
  local LOCK, QUEUE, RECORD = KEYS[1], KEYS[2], KEYS[3]
  local caller, needs_tombstone, cooldown = ARGV[1], ARGV[4] ~= '0', ARGV[5]

  holder = redis.call('GET', LOCK)
  if holder == caller and not needs_tombstone and not cooldown
    -- EXISTS counts the queue key twice here, so 1 means that the record exists and the queue
    -- doesn't.
    and redis.call('EXISTS', QUEUE, QUEUE, RECORD) == 1 then
    redis.call('DEL', LOCK)
    redis.call('SETRANGE', RECORD, FLAG_OFFSET, 'R')
    return 'released'
  end
end
