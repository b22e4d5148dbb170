// Tests of the wrapped pools, and of the drivers' callbacks, cursors and streams.

import assert from 'node:assert/strict'
import { test } from 'node:test'
import Cursor from 'pg-cursor'
import { onEachDatabase, openPool, plainAdapter, READ, SELL, shop } from './databases.mjs'
import { slow } from './support.mjs'

const notEntered = () => assert.fail('the body must not run')
const SECOND_CONNECTION = { code: 'UNFENCED', message: /a second connection/ }
const NO_CONNECTION = { code: 'INVALID_ARGUMENT', message: /took no connection from its pools/ }

test("g11: an adapter that doesn't use its pools is rejected", async (t) => {
  const found = await shop(t, 'postgresql')
  for (const pool of [openPool(found.url), { execute() {} }]) {
    const adapter = { ...plainAdapter(found), pools: [pool] }
    await assert.rejects(found.lock.transaction(adapter, notEntered), NO_CONNECTION)
  }
})

onEachDatabase('g11: an adapter on an open transaction leaves it intact', async (found) => {
  const adapter = plainAdapter(found)
  await adapter.begin(async (connection) => {
    await connection.query(SELL)
    const inner = { ...adapter, begin: (work) => work(connection) }
    await assert.rejects(found.lock.transaction(inner, notEntered), NO_CONNECTION)
  })
  assert.equal(await found.sold(), 1)
})

test("a wrapped pool follows later changes of its class's methods", async (t) => {
  const { pool, lock } = await shop(t, 'postgresql')
  await lock.transaction(pool, () => {})
  const query = t.mock.method(Object.getPrototypeOf(pool), 'query')
  await pool.query(READ)
  assert.equal(query.mock.callCount(), 1)
})

test("g11: a callback of the body's connection belongs to the body", async (t) => {
  const { pool, lock, sold } = await shop(t, 'postgresql')
  const body = (connection) =>
    new Promise((resolve) => connection.query(READ, () => pool.query(SELL, resolve)))
  await assert.rejects(lock.transaction(pool, body), SECOND_CONNECTION)
  assert.equal(await sold(), 0)
})

test('an open cursor ends in a rollback, and a finished one commits', async (t) => {
  const { pool, lock, sold } = await shop(t, 'postgresql')
  const reading = (count, end) => async (connection) => {
    await connection.query(SELL)
    await connection.query(new Cursor('SELECT generate_series(1, 5)')).read(count)
    return end?.()
  }
  await assert.rejects(lock.transaction(pool, reading(1)), /left a cursor or a stream open/)
  const decline = () => Promise.reject(new RangeError('declined'))
  await assert.rejects(lock.transaction(pool, reading(1, decline)), RangeError)
  await lock.transaction(pool, reading(10))
  assert.equal(await sold(), 1)
})

slow("a rejected query on mysql2's callback pool causes no unhandled rejection", async (t) => {
  const { pool, lock } = await shop(t, 'mysql')
  const stream = () => pool.pool.query(READ).stream()
  await assert.rejects(lock.transaction(pool, stream), SECOND_CONNECTION)
})

slow("g11: mysql2's inner connection streams, but only in its block", async (t) => {
  const { pool, lock } = await shop(t, 'mysql')
  let inner
  await lock.transaction(pool, async ({ connection }) => {
    inner = connection
    assert.deepEqual(await inner.query(READ).stream().toArray(), [{ stock: 1 }])
  })
  assert.throws(() => inner.query(SELL), /after its body had returned/)
})
