// Tests transactions in a program that has replaced the global Promise with bluebird.

import assert from 'node:assert/strict'
import bluebird from 'bluebird'
import { notEntered, plainAdapter, SELL, shop } from './databases.mjs'
import { test } from './support.mjs'

const VERSIONS = {
  'bluebird 3.7, whose allSettled has no status': bluebird,
  'bluebird 3.5, which has no allSettled': Object.assign(bluebird.getNewLibraryCopy(), {
    allSettled: undefined,
  }),
}

const sell = (connection) => connection.query(SELL)

/** Declares one test for each version. `run` gets a {@link shop}. */
function withBluebird(name, run) {
  for (const [version, replacement] of Object.entries(VERSIONS)) {
    test(`${name} [${version}]`, { timeout: 120_000 }, async (t) => {
      const found = await shop(t, 'postgresql')
      const usual = Promise
      globalThis.Promise = replacement
      try {
        await run(found)
      } finally {
        globalThis.Promise = usual
      }
    })
  }
}

withBluebird('a failed COMMIT rejects', async ({ pool, lock, sold }) => {
  await pool.query('CREATE TABLE sale (id int UNIQUE DEFERRABLE INITIALLY DEFERRED)')
  const body = (connection) => connection.query(`${SELL}; INSERT INTO sale VALUES (1), (1)`)
  await assert.rejects(lock.transaction(pool, body), /duplicate key/)
  assert.equal(await sold(), 0)
})

withBluebird("a failed BEGIN rejects with the driver's error", async (found) => {
  const target = { ...plainAdapter(found), begin: () => found.pool.query('BEGIN NONSENSE') }
  await assert.rejects(found.lock.transaction(target, notEntered), /syntax error/)
})

withBluebird('a commit with a nested call resolves and releases', async (found) => {
  const { pool, client, lock, sold } = found
  await lock.transaction(pool, (tx) => client.lock('inner').transaction(tx, sell))
  assert.deepEqual([await sold(), await client.list()], [1, []])
})

withBluebird('a transaction that ends before its body is unfenced', async (found) => {
  const begin = async (work) => void work(found.pool).catch(() => {})
  const target = { ...plainAdapter(found), begin }
  await assert.rejects(found.lock.transaction(target, notEntered), { code: 'UNFENCED' })
})
