-- The constants that several scripts share. common.lua describes the stored data.
-- The token record outlives its lease by this many ms.
local RECORD_TTL = 600000
-- Two times whose first 8 digits are equal lie within this many ms.
local RECENT_DIGITS, RECENT = 8, 100000
-- An exclusive grant reserves this many tokens, for handovers within its client.
local TOKEN_BLOCK = 16
-- The positions of the owner id in an owner value, and of the newest token's end in the record.
local ID_START, ID_END, TOKEN_END = 5, 36, 16
-- The record's flag follows that token and a space. A string saves a conversion in redis.call.
local FLAG_OFFSET = '17'
-- The lock's value begins with this text while shared leases hold the lock.
local GROUP = 'fl1:limit:'
-- The value that takes the place of a lock before its deadline; see eviction.lua.
local EVICTED = 'evicted, and locked until the deadline of its holder'
-- The replies to the renewal of an evicted lease, and of one that has left no trace, as after a flush.
local FORGOTTEN, FLUSHED = 2, 3
