-- Revokes the vote with the given value, even if another library holds it.
-- ARGV: 1 the holder's value, 2 longest ttl ms
-- Returns 1, or 0 if the vote has another value now.
redis.call('ZREM', NOTES, 'reserved', caller, id)
set_mark('revoked ' .. id, TOMBSTONE_TTL + ARGV[2])
return holder == caller and redis.call('DEL', LOCK) or 0
