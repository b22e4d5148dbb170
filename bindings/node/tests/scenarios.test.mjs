// The seven scenarios on the built-in pools. orms.test.mjs has the adapters.

import { describe } from 'node:test'
import { hookedPool, READ, rows, SELL, sqlDatabase } from './databases.mjs'
import { runScenarios } from './scenarios.mjs'
import { SLOW, test } from './support.mjs'

const SERVERS = { pg: ['PostgreSQL', 'PgBouncer'], mysql2: ['MariaDB', 'MySQL'] }

function poolShop(database) {
  const { pool, dialect } = database
  return {
    ...database,
    target: pool,
    hooked: (hook) => hookedPool(pool, hook),
    read: async (connection) => (await rows(connection, READ))[0].stock,
    sell: (connection) => connection.query(SELL),
    commit: (connection) => connection.query('COMMIT'),
    fail: (connection) => connection.query('SELECT * FROM nowhere'),
    async inOpenTransaction(work) {
      const connection = await (dialect === 'mysql' ? pool.getConnection() : pool.connect())
      try {
        await connection.query('BEGIN')
        await work(connection, connection)
      } finally {
        await connection.query('ROLLBACK')
        connection.release()
      }
    },
  }
}

describe('the scenarios', { concurrency: true }, () => {
  for (const [driver, servers] of Object.entries(SERVERS)) {
    for (const server of servers) {
      const skip = server !== 'PostgreSQL' && SLOW
      test(`${driver} [${server}]`, { skip, timeout: 300_000, concurrency: 1 }, async (t) => {
        const database = await sqlDatabase(server)
        t.after(database.drop)
        await runScenarios(t, poolShop(database))
      })
    }
  }
})
