// Tests of calls that begin during a commit: hooks, and other requests that a queue runs there.

import assert from 'node:assert/strict'
import { event, notEntered, openPool, plainAdapter, SELL, shop } from './databases.mjs'
import { test } from './support.mjs'

const USE_THE_LEASE = { name: 'LockTimeoutError', message: /commit hook.*on that lease/ }

const sell = (connection, lease) => connection.query(SELL).then(() => lease)

/** Returns an adapter that awaits `hook` after each commit. */
function withHook(found, hook) {
  const adapter = plainAdapter(found)
  return { ...adapter, begin: (work) => adapter.begin(work).then(hook) }
}

test("g11: a stale lease isn't replaced during its successor's commit", async (t) => {
  const found = await shop(t, 'postgresql')
  const { pool, client, lock, sold } = found
  const stale = await lock.acquire()
  await client.forceRelease(lock.name)
  const hook = () => assert.rejects(stale.transaction(pool, sell), { code: 'LOST' })
  await lock.transaction(withHook(found, hook), sell)
  await lock.using((lease) => lease.transaction(withHook(found, hook), sell))
  assert.equal(await sold(), 2)
})

test("g11: a stale lease isn't replaced in its successor's transaction", async (t) => {
  const { pool, client, lock } = await shop(t, 'postgresql')
  const stale = await client.lock('b').acquire()
  await client.forceRelease('b')
  const body = async (tx) => {
    await client.lock('b').transaction(tx, sell)
    await stale.transaction(tx, notEntered)
  }
  await assert.rejects(lock.transaction(pool, body), { code: 'LOST' })
})

test('g11: a request that begins during a commit waits for the owner of the lease', async (t) => {
  const found = await shop(t, 'postgresql')
  const { pool, lock, sold } = found
  t.mock.timers.enable({ apis: ['setInterval'] })
  let other
  const target = withHook(found, () => {
    other = lock.transaction(pool, sell)
  })
  const lease = await lock.acquire()
  await lease.transaction(target, () => {})
  // The request can't be waiting for itself any more, so it has no time limit.
  t.mock.timers.tick(60_000)
  assert.equal(await sold(), 0)
  await lease.release()
  assert.ok((await other).token > lease.token)
})

test("a pool's next request gets its own lease, because a pool has no hooks", async (t) => {
  const { url, client, lock } = await shop(t, 'postgresql')
  const pool = openPool(url, 1)
  t.after(() => pool.end())
  for (const next of [lock, client.lockAll([lock.name, 'b'])]) {
    const other = event()
    const first = await lock.transaction(pool, (_, lease) => {
      // pg runs this callback in the context that returns the connection.
      pool.connect((_, connection) => {
        connection.release()
        other.resolve(next.transaction(pool, sell))
      })
      return lease
    })
    assert.notEqual(await other, first)
  }
})

test('a hook of lease.transaction uses that lease, as its timeout says', async (t) => {
  const found = await shop(t, 'postgresql')
  const { pool, client, lock, sold } = found
  t.mock.timers.enable({ apis: ['setInterval'] })
  const lease = await lock.acquire()
  const target = withHook(found, async () => {
    await assert.rejects(lock.transaction(pool, notEntered, { timeout: 10 }), USE_THE_LEASE)
    const unlimited = lock.transaction(pool, notEntered)
    t.mock.timers.tick(5000)
    await assert.rejects(unlimited, USE_THE_LEASE)
    assert.equal(await lease.transaction(pool, sell), lease)
  })
  await lease.transaction(target, () => {})
  await client.lock('outer').transaction(target, (tx) => lease.transaction(tx, () => {}))
  assert.equal(await sold(), 2)
  await lease.release()
})

test("a hook and its own hook borrow a nested call's lease", async (t) => {
  const found = await shop(t, 'postgresql')
  const { pool, client, lock, sold } = found
  let nested
  const borrow = (target) => async () =>
    assert.equal(await lock.transaction(target, sell, { timeout: 20_000 }), nested)
  const target = withHook(found, borrow(withHook(found, borrow(pool))))
  await client.lock('outer').transaction(target, async (tx) => {
    nested = await lock.transaction(tx, sell)
    await nested.transaction(tx, sell)
  })
  assert.deepEqual([await sold(), nested.held], [4, false])
})

test("the body's lease lasts for a call that a hook doesn't await", async (t) => {
  const found = await shop(t, 'postgresql')
  let lease
  let wasHeld
  const target = withHook(found, () => {
    wasHeld = lease.transaction(found.pool, () => lease.held)
  })
  await found.lock.transaction(target, (_, own) => {
    lease = own
  })
  assert.deepEqual([await wasHeld, lease.held], [true, false])
})
