-- Returns those owner values that have a shared lease. The server then tracks both keys.
-- KEYS: lock, leases; see common.lua
-- ARGV: owner values
local holder, held = redis.call('GET', KEYS[1]), {}
if holder and string.sub(holder, 1, #GROUP) == GROUP then
  for _, owner in ipairs(ARGV) do
    -- A forced release leaves the score 0.
    if tonumber(redis.call('ZSCORE', KEYS[2], owner) or 0) > 0 then
      held[#held + 1] = owner
    end
  end
end
return held
