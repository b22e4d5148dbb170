-- Takes the last argument, which is the client's view of this server. It has any of these words:
--   grace        holders may still restore leases that the server has forgotten
--   deadlines:1  the result of needs_deadlines, if it is time to read the policy again
--   ids:A,B      the results of server_id that belong to the run which the client knows
-- A script that contradicts this view changes nothing, and the client asks run.lua before its retry.
local view = table.remove(ARGV)
local IN_GRACE_PERIOD = string.find(view, 'grace', 1, true)
local assumed_need = string.match(view, 'deadlines:(%d)')
if assumed_need and tonumber(assumed_need) ~= needs_deadlines() then
  return {err = 'STALEVIEW'}
end

-- Returns the error to reply with, if the client doesn't know this server's id.
local function refusal()
  local id = string.find(view, 'ids:', 1, true) and server_id()
  return id and not string.find(view, id, 1, true) and {err = 'STALEVIEW ' .. id}
end
