-- Tests if this user may run every command that the scripts use. The client runs this when it
-- connects. A missing permission then fails the connect instead of a later release.
-- KEYS: a helper key that does not exist.  ARGV: 1 this client's channel
-- This writes nothing: the key doesn't exist, so no command changes it, and clients ignore the
-- empty message.
-- Returns one text for each command that the server rejected.
local key = KEYS[1]
-- Some proxies reject a script if a key is in a variable, as it is in the other scripts.
redis.pcall('EXISTS', key)
local rejected = {}
for _, call in ipairs({
  {'TIME'}, {'GET', key}, {'EXISTS', key}, {'PTTL', key}, {'PEXPIRE', key, 1}, {'DEL', key},
  {'SET', key, '', 'PX', 1, 'XX'}, {'SETRANGE', key, 0, ''}, {'ZADD', key, 'XX', 1, ''},
  {'ZREM', key, ''}, {'ZCARD', key}, {'ZRANK', key, ''}, {'ZSCORE', key, ''}, {'ZRANGE', key, 0, 0},
  {'ZREVRANGEBYSCORE', key, 0, 0}, {'ZREMRANGEBYSCORE', key, 0, 0}, {'PUBLISH', ARGV[1], ''},
}) do
  local reply = redis.pcall(unpack(call))
  if type(reply) == 'table' and reply.err then
    rejected[#rejected + 1] = call[1] .. ': ' .. reply.err
  end
end
return rejected
