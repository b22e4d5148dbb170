-- Reads or sets the mark of one server. quorum_queue.lua describes the mark.
-- A server with the mark of another run is always taken out.
-- KEYS: the mark.  ARGV: 1 'look' | 'in' to put a server without a mark in service | 'guard' to
--   take such a server out | 'out' to take any server out, 2 ms for which it is out
-- Returns {ms for which it has been in service, or -1 = it has no mark, or -2 = it is out;
--   server microseconds}
local has_mark = read_mark()
if not run then
  return redis.error_reply(NO_INFO)
elseif ARGV[1] == 'out' or not state and (has_mark or ARGV[1] == 'guard') then
  write_mark('out', now() + ARGV[2] * 1000)
elseif state then
  write_mark(state, since)
elseif ARGV[1] == 'in' then
  write_mark('in', now())
else
  return {-1, now()}
end
return {is_in_service() and math.max(0, math.floor((now() - since) / 1000)) or -2, now()}
