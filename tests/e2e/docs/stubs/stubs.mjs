// The reader's own functions, in JavaScript.

import { realpathSync } from 'node:fs'
import { createRequire } from 'node:module'

Object.defineProperty(globalThis, 'pool', {
  get() {
    const { Pool } = createRequire(realpathSync('node_modules/fencelock/package.json'))('pg')
    const connectionString = process.env.FENCELOCK_TEST_POSTGRESQL_URL
    return new Pool({ connectionString, allowExitOnIdle: true })
  },
})

globalThis.sellOneUnit = (connection) => connection.query('SELECT 1')

globalThis.takeOneUnit = async ({ token, signal }) => {
  signal?.throwIfAborted()
  if (token <= 0n) throw new Error('no token')
}

globalThis.updateProduct = async () => {}
