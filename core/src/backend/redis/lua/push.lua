-- Lets a release push its grant: the first waiter gets its full ttl, and enters on the message
-- 'grant <token> <owner value>' without a claim. This file follows queue.lua.
-- A waiter's deadline counts from its last request, which may be this many ms old, or a tenth of
-- its ttl if that is less. timing.rs has the client's side of that rule.
local MAX_PUSH_AGE = 250

-- Returns the age of a waiter's last request as a share of the limit, or nothing if that waiter must
-- always claim. A client accepts pushed grants while it subscribes to its channel with a plus.
-- The count of PUBLISH would include a monitor's patterns, and would only come after the message.
local function request_age(owner, order)
  local client, ttl, limit = parse_owner(owner)
  if limit ~= 1 or has_missed_claim(owner) then
    return
  end
  local subscribers = redis.pcall('PUBSUB', 'NUMSUB', ARGV[2] .. client .. '+')[2]
  if (tonumber(subscribers) or 0) > 0 then
    local heartbeat = redis.call('ZSCORE', QUEUE, owner_id(owner))
    local asked = heartbeat and heartbeat - ID_SCORE_BASE - math.min(ttl, MAX_WAITER_TTL) * 1000
    return math.abs(now() - (asked or order)) / 1000 / math.min(ttl / 10, MAX_PUSH_AGE)
  end
end

-- In a grace period, the waiter must find out which run has its lease. With deadlines, only a
-- client's own request protects its lease from an eviction.
if not IN_GRACE_PERIOD and not keeps_deadlines then
  function may_push(owner, order)
    return (request_age(owner, order) or math.huge) <= 1
  end

  -- Makes the new first waiter ask while the holder works, if its last request may be too old by
  -- the next release. After a long lease, that request would probably be in vain.
  function prepare_push(previous_token)
    if previous_token and now() - previous_token < MAX_PUSH_AGE * 1000 then
      local owner, order = first_waiter()
      if owner and (request_age(owner, order) or 0) > 0.5 then
        wake(owner)
      end
    end
  end
end
