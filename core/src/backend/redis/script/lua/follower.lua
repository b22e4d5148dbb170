-- Ends the call of a follower, unless the name before it was granted. Otherwise, the call goes on as
-- an ordinary try. So a pipeline of followers takes its names in order, up to the first busy one.
-- One script for all names would be wrong behind a proxy, which sends it to the first key's server.
-- KEYS: 5 the previous name's lock, or its leases if there is a limit
-- ARGV: last, the previous name's owner id
if KEYS[5] then
  local previous = table.remove(ARGV)
  if ARGV[6] then
    if not redis.call('ZSCORE', KEYS[5], previous) then
      return {'busy'}
    end
  elseif string.sub(redis.call('GET', KEYS[5]) or '', ID_START, ID_END) ~= previous then
    return {'busy'}
  end
end
