-- Revokes the vote with the given value, even if a client other than fencelock holds it. If the
-- vote has changed hands since the client read that value, this does nothing.
-- ARGV: 1 the holder's value, 2 channel prefix
-- Returns 1, or 0 if the vote has another value now.
if redis.call('GET', LOCK) ~= ARGV[1] then
  return 0
end
read_record()
redis.call('DEL', LOCK)
-- The token record isn't marked as released, so the holder's own release will report a loss.
local client = parse_owner(ARGV[1])
if client then
  publish(client, 'lost ' .. ARGV[1])
end
hand_over()
return 1
