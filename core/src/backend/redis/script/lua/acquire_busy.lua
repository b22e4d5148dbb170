-- Rejects a try while another owner has an exclusive lease, a reservation or a cooldown. This fast
-- path runs before common.lua. An owner value has a hex digit after 'fl1:', unlike the value of a
-- shared lock. A caller with a heartbeat or a tombstone may need another reply.
if ARGV[4] == 'try' and holder and holder ~= ARGV[1] and string.find(holder, '^fl1:%x')
  and not redis.call('ZSCORE', KEYS[2], string.sub(ARGV[1], ID_START, ID_END)) then
  return {'busy'}
end
