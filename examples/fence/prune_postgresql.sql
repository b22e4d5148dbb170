-- Deletes up to 1,000 rows of the fence's table that have been unused for 30 days, in PostgreSQL.
-- Repeat it until it deletes nothing, and commit each time.
--
-- Don't run this with locks in ZooKeeper, whose tokens aren't times, because it would delete every
-- row. Note the highest token today, and use that number as the limit in 30 days.
DELETE FROM fencelock_fence WHERE name IN (
  SELECT name FROM fencelock_fence
  WHERE token < extract(epoch FROM now() - interval '30 days') * 1000000
  LIMIT 1000 FOR UPDATE SKIP LOCKED
);
