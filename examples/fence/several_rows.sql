-- Fences a transaction by hand, in PostgreSQL or SQLite. Create the fence's table first. The
-- transaction begins by writing the lock's row, so a newer holder waits for the commit.
--
-- On MySQL, bind the name as bytes, and end the INSERT with:
--   ON DUPLICATE KEY UPDATE token = IF(token <= :token, :token, (SELECT 1 UNION ALL SELECT 2)),
--     transaction_id = UUID()
-- Keep `transaction_id = UUID()`, or `evict_stale` can end the wrong session, and the next holder
-- can miss that its snapshot is too old.
BEGIN;
-- the NULL fails if a newer holder was here: ROLLBACK, release the lock, start again
INSERT INTO fencelock_fence AS f (name, token) VALUES ('product/123', :token)
ON CONFLICT (name) DO UPDATE
  SET token = CASE WHEN f.token <= excluded.token THEN excluded.token ELSE NULL END;
UPDATE product SET stock = stock - 1 WHERE id = 123 AND stock > 0;
INSERT INTO orders (product, token) VALUES (123, :token);
COMMIT;
