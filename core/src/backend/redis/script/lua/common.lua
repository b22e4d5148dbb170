-- Describes the stored data, and defines the helpers of each script that can grant the lock.
-- KEYS: lock, queue, token record, leases (all in one cluster slot)
-- ARGV: 1 owner value (in force_release, the value to end), 2 channel prefix
--
-- This example comes from a real server, with the ids shortened. A holds the lock "stock", while B
-- waits for it and C waits for one of three permits. Only B has polled so far.
--
--  lock    fencelock:stock               fl1:7f80…:0c85…:30000:                       A's lease
--  queue   fencelock:~fl1:q:{6mq}:stock  fl1:ab53…:f370…:30000:     1798541606733161  B's entry
--                                        fl1:f265…:34b8…:30000:3\t  1798541606834279  C's entry
--                                        ab53…                     11798541614735428  B's heartbeat
--  record  fencelock:~fl1:t:{6mq}:stock  1798541606625175 H 1798541606625174
--
-- A's release reserves the lock for B, with a new token. The lock key now expires in 1 s, unless
-- B's next poll claims the reservation, which sets the full ttl and changes the W to H.
--
--  lock    fl1:ab53…:f370…:30000:
--  queue   fl1:f265…:34b8…:30000:3\t  1798541606834279
--  record  1798541608737303 W 1798541606625174 f370…
--
-- B's release then reserves a shared lease for C, in the key fencelock:~fl1:l:{6mq}:stock.
--
--  lock    fl1:limit:3
--  leases  fl1:f265…:34b8…:30000:3\t  1798541609841.5   C's expiry, 1798541638944 after the claim
--          f265…                      1798541608842832  C's token
--  record  1798541608842832 R 1798541606625174
--
-- An owner value is fl1:<32 hex owner id>:<16 hex client id>:<ttl ms>[+][:text], where the text
-- begins with the limit and a tab unless the limit is 1. A plus marks a waiter that has missed a
-- claim before, and a ttl of 0 marks a released lease that is in its cooldown.
--
-- The lock holds the owner value of an exclusive lease. Shared leases store their smallest limit
-- (or less) there instead, until the longest of them ends, so other libraries see a held lock.
--
-- The queue begins with the waiters' entries, whose score is their order: the time of arrival in
-- microseconds, or the last order + 1 if that is higher. The order also serves as the heartbeat
-- until the first poll. All other members follow, because their score is 1e16 + their expiry:
--   owner id   a heartbeat if the waiter has an entry, and otherwise a tombstone
--   token      the receipt for the release of a shared lease; see release.lua
--   -token     a shared reservation that expired unclaimed
--
-- The leases key has two members for each shared lease, and all expiries (in ms) sort before all
-- tokens. A reservation's expiry is half a millisecond short, which tells it from a claimed lease.
-- If the lock doesn't hold fl1:limit:, all of these leases have ended.
--
-- The token record has the newest token, a flag, and the newest token of a lease that ended
-- without a release. The flag is H while an exclusive lease is unreleased, W while the lock is
-- reserved for the client in the fourth field, and otherwise R. The tokens of the last 16 exclusive
-- reservations that expired unclaimed are appended to the third field, each after a dash.
--
-- All times are the server's. Reads come before writes if a key of another type could raise an
-- error, and a release begins with a write that a full server still allows.
local LOCK, QUEUE, RECORD, LEASES = KEYS[1], KEYS[2], KEYS[3], KEYS[4]
-- Durations are in ms. QUEUE_TTL is a string, which saves a conversion in each redis.call.
local QUEUE_TTL, CLAIM_WINDOW, MAX_WAITER_TTL = '120000', 1000, 6000
-- Orders lie below this score, and expiries above it. The string is again for redis.call.
local ID_SCORE_BASE, MAX_ORDER = 1e16, '1e16'

-- These four variables are all the mutable state that the files of a script share.
-- The token record, which stays empty until read_record finds one. Only write_record stores it.
local record = {token = nil, flag = nil, lost_token = nil, unclaimed = nil, reserved_for = nil}
-- The leases that share the lock, once load_group has found or started such a group.
local group = nil
-- Becomes true when `grant` grants or reserves the lock.
local has_granted = false
-- The ids of the calling client's waiters that `wake` may not have reached, each after a space.
local unreached = ''

-- Returns the server's time in microseconds, which stays the same for the rest of the script.
local micros
local function now()
  if not micros then
    local time = redis.call('TIME')
    micros = time[1] * 1000000 + time[2]
  end
  return micros
end

local function now_ms()
  return math.floor(now() / 1000)
end

-- Owner values

local function owner_id(owner)
  return string.sub(owner, ID_START, ID_END)
end

local function client_id(owner)
  return string.sub(owner, 38, 53)
end

-- Returns the client id, ttl and limit in an owner value, or nothing if `value` isn't one.
local function parse_owner(value)
  local owner, client, ttl, suffix = string.match(value, '^fl1:(%x+):(%x+):(%d+)%+?(.?%d*\t?)')
  if not owner or #owner ~= 32 or #client ~= 16 then
    return
  elseif suffix == ':' or suffix == '' then
    -- The usual case: no number precedes the metadata, so the limit is 1.
    return client, tonumber(ttl), 1
  elseif string.sub(suffix, 1, 1) == ':' then
    return client, tonumber(ttl), tonumber(string.match(suffix, '^:(%d+)\t') or 1)
  end
end

-- Returns the limit in the lock's value if shared leases hold the lock.
local function parse_min_limit(holder)
  return holder and tonumber(string.match(holder, '^' .. GROUP .. '(%d+)$'))
end

local function has_missed_claim(owner)
  return string.find(owner, '^fl1:%x+:%x+:%d+%+') ~= nil
end

local function is_cooldown(value)
  return string.find(value, '^fl1:%x+:%x+:0') ~= nil
end

local function cooldown_value(owner)
  return (string.gsub(owner, '^(fl1:%x+:%x+):%d+', '%1:0'))
end

-- Scores in the leases key

local function is_reservation(score)
  return score % 1 > 0
end

local function reservation_score(expiry)
  return expiry - 0.5
end

-- Returns the time in ms at which a lease or a reservation ends.
local function lease_expiry(score)
  return math.ceil(score)
end

local function is_live(score)
  return lease_expiry(score) > now_ms()
end

-- Returns the token of an owner's shared lease, which stays stored for a while after it expires.
local function shared_token(owner)
  return tonumber(redis.call('ZSCORE', LEASES, owner_id(owner)))
end

-- The queue

local function is_queue_entry(score)
  return score < ID_SCORE_BASE
end

-- Returns the score of a heartbeat or tombstone that expires `ms` from now.
local function expiry_score(ms)
  return ID_SCORE_BASE + now() + ms * 1000
end

-- Returns the member that marks this token's shared reservation as expired.
local function unclaimed_member(token)
  return string.format('-%.0f', token)
end

-- Returns the first waiter in the queue and its order, or nothing if there is no waiter.
local function first_waiter()
  local first = redis.call('ZRANGE', QUEUE, '0', '0', 'WITHSCORES')
  local score = tonumber(first[2])
  if score and is_queue_entry(score) then
    return first[1], score
  end
end

-- Removes a waiter's queue entry and heartbeat, but never a tombstone.
local function dequeue(owner)
  if redis.call('ZREM', QUEUE, owner) == 1 then
    redis.call('ZREM', QUEUE, owner_id(owner))
  end
end

-- Adds a tombstone for an owner id or a token, and removes the expired ones.
local function add_tombstone(member)
  redis.call('ZREMRANGEBYSCORE', QUEUE, ID_SCORE_BASE, expiry_score(0))
  redis.call('ZADD', QUEUE, expiry_score(QUEUE_TTL), member)
  redis.call('PEXPIRE', QUEUE, QUEUE_TTL)
end

-- Sends a message to a client, and returns true if it is known to have a receiver. A failure
-- doesn't stop the script, because the client also polls.
local function publish(client, message)
  return (tonumber(redis.pcall('PUBLISH', ARGV[2] .. client, message)) or 0) > 0
end

-- Tells a waiter to poll.
local function wake(owner)
  local client = owner and parse_owner(owner)
  if client and not publish(client, 'poll ' .. owner) and client == parse_owner(ARGV[1]) then
    unreached = unreached .. ' ' .. owner_id(owner)
  end
end

-- The token record

local function read_record()
  local text = redis.call('GET', RECORD)
  if text then
    local token, flag, lost_token, unclaimed, reserved_for =
      string.match(text, '^(%d+) (%u) (%d+)([-%d]*) ?(%x*)$')
    record.token, record.flag, record.lost_token = tonumber(token), flag, tonumber(lost_token)
    record.unclaimed, record.reserved_for = unclaimed, reserved_for
  end
end

-- Writes the token record, with %.0f because Lua's default format would round 16-digit tokens.
-- The record outlives the lease, and lasts until the clock has passed the token. The token is ahead
-- if the clock was set back, and without the record the next token would be lower.
local function write_record(lease_ttl)
  local text = string.format('%016.0f %s %016.0f', record.token, record.flag, record.lost_token)
    .. (record.unclaimed or '')
  if record.flag == 'W' then
    text = text .. ' ' .. record.reserved_for
  end
  local ahead = math.floor((record.token - now()) / 1000)
  redis.call('SET', RECORD, text, 'PX', RECORD_TTL + math.max(lease_ttl, ahead))
end
