-- Reads or sets the status of one server, which quorum_queue.lua describes. If the status predates
-- the server's last restart or promotion, every action takes the server out of service.
-- KEYS: the status
-- ARGV: 1 action, 2 ms for which the server stays out of service. The actions are:
--   'read'   changes nothing else
--   'in'     puts a server without a status in service
--   'guard'  takes a server without a status out of service
--   'out'    takes any server out of service
-- Returns {ms in service, or -1 without a status, or -2 if out of service; server microseconds}
local has_status = read_status()
if not run_id then
  return redis.error_reply(NO_INFO_ERROR)
elseif ARGV[1] == 'out' or not state and (has_status or ARGV[1] == 'guard') then
  write_status('out', now() + ARGV[2] * 1000)
elseif state then
  write_status(state, since)
elseif ARGV[1] == 'in' then
  write_status('in', now())
else
  return {-1, now()}
end
return {is_in_service() and math.max(0, math.floor((now() - since) / 1000)) or -2, now()}
