// Eight workers sell out a product in PostgreSQL. FENCELOCK_URL says where the lock is kept, and
// DATABASE_URL names the database.

import { connect } from 'fencelock'
import pg from 'pg'

const STOCK = 100
const WORKERS = 8

// The example keeps its tables in a temporary schema, away from yours.
const schema = `flash_sale_${process.pid}`
const pool = new pg.Pool({
  connectionString: process.env.DATABASE_URL,
  options: `-c search_path=${schema}`,
})
await using client = await connect()
const lock = client.lock('product/123')

/** Resolves to false if the product is sold out. */
async function sellOneUnit(connection) {
  const { rows } = await connection.query('SELECT stock FROM product WHERE id = 123')
  const [{ stock }] = rows
  if (stock === 0) return false
  await connection.query('UPDATE product SET stock = $1 WHERE id = 123', [stock - 1])
  return true
}

/** Resolves to the number of units that this worker has sold. */
async function sellUntilSoldOut() {
  let sold = 0
  // Acquires the lock, begins a transaction, commits it, and only then releases the lock.
  while (await lock.transaction(pool, sellOneUnit, { timeout: 30_000 })) sold += 1
  return sold
}

// `fencelock fence postgresql` prints the first table, which `lock.transaction` needs.
await pool.query(`
  CREATE SCHEMA ${schema};
  CREATE TABLE fencelock_fence (
    name text PRIMARY KEY,
    token bigint NOT NULL,
    CONSTRAINT fencelock_lock_lost CHECK (token > 0)
  );
  CREATE TABLE product (id integer PRIMARY KEY, stock integer NOT NULL);
  INSERT INTO product VALUES (123, ${STOCK});
`)
try {
  const counts = await Promise.all(Array.from({ length: WORKERS }, sellUntilSoldOut))
  const sold = counts.reduce((sum, count) => sum + count)
  console.log(`sold ${sold} of ${STOCK} units`)
  process.exitCode = sold === STOCK ? 0 : 1
} finally {
  await pool.query(`DROP SCHEMA ${schema} CASCADE`)
  await pool.end()
}
