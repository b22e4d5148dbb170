// A buyer in Node. shop.py describes its input and output.

import { createRequire } from 'node:module'
import { createInterface } from 'node:readline'
import { connect, LockLostError } from '../../../bindings/node/index.mjs'

const require = createRequire(new URL('../../../bindings/node/package.json', import.meta.url))

const [locks, database] = process.argv.slice(2)
const attempts = Number(process.argv[4])
const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]()

async function waitAt(point) {
  console.log(point)
  await lines.next()
}

/** Waits at a point of the purchase, unless the buyer is in a crowd. */
async function at(point) {
  if (!attempts) await waitAt(point)
}

const isPostgresql = database.startsWith('postgresql:')
const pool = isPostgresql
  ? new (require('pg').Pool)({ connectionString: database })
  : require('mysql2/promise').createPool(database)
const method = isPostgresql ? 'connect' : 'getConnection'
const checkOut = pool[method].bind(pool)
pool[method] = async () => {
  await at('locked')
  return checkOut()
}

async function query(connection, sql) {
  const result = await connection.query(sql)
  return isPostgresql ? result.rows : result[0]
}

async function read(connection, product) {
  const [{ stock }] = await query(connection, `SELECT stock FROM product WHERE name = '${product}'`)
  return stock
}

async function sell(connection, product, stock) {
  if (stock === 0) return
  await query(connection, `UPDATE product SET stock = ${stock - 1} WHERE name = '${product}'`)
  await query(connection, `INSERT INTO orders (product) VALUES ('${product}')`)
}

// Each way returns the stock that the buyer has read.
const WAYS = {
  transaction: (lock) =>
    lock.transaction(
      pool,
      async (connection) => {
        const stock = await read(connection, lock.name)
        await at('read')
        await sell(connection, lock.name, stock)
        return stock
      },
      { timeout: 60_000 },
    ),
  'two transactions': (lock) =>
    lock.using(async (lease) => {
      const stock = await lease.transaction(pool, (connection) => read(connection, lock.name))
      await at('read')
      await lease.transaction(pool, (connection) => sell(connection, lock.name, stock))
      return stock
    }),
}

const client = await connect(locks)
for (let line = await lines.next(); !line.done; line = await lines.next()) {
  const [product, way, ttl] = line.value.split(',')
  await waitAt('ready')
  for (let attempt = 0; attempt < (attempts || 1); attempt++) {
    try {
      if ((await WAYS[way](client.lock(product, { ttl: ttl * 1000 }))) === 0) break
    } catch (error) {
      if (attempts) {
        console.error(`${way}: ${error}`)
        console.log('error', error.constructor.name)
      } else if (error instanceof LockLostError) await at('lost')
      else throw error
    }
  }
  console.log('done')
}
await client.close()
await pool.end()
