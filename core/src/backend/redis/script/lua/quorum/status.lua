-- Reads or sets the status of one server, which service.lua describes. If the status predates
-- the server's last restart or promotion, every action takes the server out of service.
-- KEYS: the status
-- ARGV: 1 ms for which the server stays out of service, 2 action, 3 epoch. The actions are:
--   'read'    leaves a server without a status as it is
--   'guard'   takes a server without a status out of service, as an acquire does, and fails if
--             the server rejects writes
--   'uptime'  takes it out too, but counts the wait from the server's start
--   'init'    puts a new server in service, if the client saw it without a status in this epoch
-- Returns {'in', 'out' or 'none'; server microseconds; epoch}. The epoch is the run id, a space,
-- and a string that changes with each loss of data.
local action, has_status = ARGV[2], read_status()
if not run_id then
  return redis.error_reply(NO_INFO_ERROR)
end
if action == 'guard' then
  -- This write changes nothing, but fails if a vote would, as on a server that is out of memory.
  redis.call('SETRANGE', STATUS, 0, '')
end
local epoch = run_id .. ' ' .. data_losses()
-- Another client's acquire may have taken the new server out of service in the meantime.
if action == 'init' and ARGV[3] == epoch then
  write_status('in', now)
elseif has_status or action ~= 'read' then
  update_status(ARGV[1], action == 'uptime')
end
return {state or 'none', now, epoch}
