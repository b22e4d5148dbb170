-- Deletes up to 1,000 rows of the fence's table that have been unused for 30 days, in MySQL 8
-- or MariaDB 10.6. Repeat it until it deletes nothing, and commit each time.
--
-- Don't run this with locks in ZooKeeper, whose tokens aren't times, because it would delete every
-- row. Note the highest token today, and use that number as the limit in 30 days.
--
-- A plain DELETE would lock every row that it reads, and so stop the transactions of other names.
SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
DELETE fence FROM (
  SELECT name FROM fencelock_fence
  WHERE token < UNIX_TIMESTAMP(NOW() - INTERVAL 30 DAY) * 1000000
  LIMIT 1000 FOR UPDATE SKIP LOCKED
) AS expired
STRAIGHT_JOIN fencelock_fence AS fence FORCE INDEX (PRIMARY) ON fence.name = expired.name;
