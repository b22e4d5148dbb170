// Tests of transactions that begin by writing the fence of their lock, and exclude others until the
// commit.

import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import callbacks from 'mysql2'
import pg from 'pg'
import { ConflictError, LockLostError, UnsupportedError } from '../index.mjs'
import {
  asOtherCaller,
  hookedPool,
  notEntered,
  onEachDatabase,
  openPool,
  plainAdapter,
  rows,
  SELL,
  shop,
} from './databases.mjs'
import { HANG_TIMEOUT, Program, SLOW, serverUrl, test, waitUntil } from './support.mjs'

/** Checks that the lock is free at once. */
async function assertReleased(lock) {
  await (await lock.tryAcquire()).release()
}

onEachDatabase('the lock is held until after the commit', async ({ pool, lock, sold }) => {
  const given = await lock.transaction(pool, async (connection, lease) => {
    assert.equal(lease.held, true)
    await connection.query(SELL)
    assert.equal(await lock.tryAcquire(), null)
    return 'sold'
  })
  assert.equal(given, 'sold')
  assert.equal(await sold(), 1)
  await assertReleased(lock)
})

onEachDatabase('a body that throws writes nothing', async ({ pool, lock, sold }) => {
  const body = async (connection) => {
    await connection.query(SELL)
    throw new RangeError('no')
  }
  await assert.rejects(lock.transaction(pool, body), RangeError)
  assert.equal(await sold(), 0)
  await assertReleased(lock)
})

onEachDatabase('g2: a body that the loss has aborted rejects with the loss', async (found) => {
  const { pool, client, lock, sold } = found
  const body = async (connection, lease) => {
    await connection.query(SELL)
    await client.forceRelease(lock.name)
    await lease.renew().catch(() => {})
    await sleep(HANG_TIMEOUT, null, { signal: lease.signal })
  }
  await assert.rejects(lock.transaction(pool, body), LockLostError)
  await assert.rejects((await lock.acquire()).transaction(pool, body), LockLostError)
  assert.equal(await sold(), 0)
})

onEachDatabase('several transactions under one lease', async ({ pool, lock, sold }) => {
  await lock.using(async (lease) => {
    for (let n = 0; n < 3; n++) await lease.transaction(pool, (c) => c.query(SELL))
  })
  assert.equal(await sold(), 3)
})

onEachDatabase('g12: a lease travels after its transaction, not inside', async (found) => {
  const { pool, client, lock, sold } = found
  const detached = await lock.using(async (lease) => {
    const inside = lease.transaction(pool, () => lease.detach())
    await assert.rejects(inside, { name: 'InvalidArgumentError' })
    await lease.transaction(pool, (c) => c.query(SELL))
    return lease.detach()
  })
  await assert.rejects(client.resume(undefined), { name: 'InvalidArgumentError' })
  const resumed = await client.resume(detached)
  await resumed.transaction(pool, (c) => c.query(SELL))
  await resumed.release()
  assert.equal(await sold(), 2)
})

onEachDatabase('g4: a holder that was overtaken writes nothing', async (found) => {
  const { pool, client, lock, sold } = found
  const late = await lock.acquire()
  await late.transaction(pool, () => {})
  // A lease that hasn't noticed its loss is only stopped by the higher token.
  await pool.query('UPDATE fencelock_fence SET token = token + 1')
  const overtaken = { name: 'LockLostError', message: /another holder has written/ }
  await assert.rejects(late.transaction(pool, notEntered), overtaken)
  await client.forceRelease(lock.name)
  await assert.rejects(late.transaction(pool, notEntered), LockLostError)
  assert.equal(await sold(), 0)
})

onEachDatabase("the lock's own timeout ends the wait at the fence", async (found) => {
  const { pool, client, lock } = found
  const limited = client.lock(lock.name, { timeout: 100 })
  await lock.transaction(pool, async () => {
    await client.forceRelease(lock.name)
    const blocked = { name: 'LockTimeoutError', message: /still open in database session \d+/ }
    await assert.rejects(
      asOtherCaller(() => limited.transaction(pool, notEntered)),
      blocked,
    )
  })
})

onEachDatabase('a database that knows higher tokens is a conflict', async ({ pool, lock }) => {
  await lock.transaction(pool, () => {})
  await pool.query('UPDATE fencelock_fence SET token = 9000000000000000000')
  for (const timeout of [0, 200]) {
    await assert.rejects(
      lock.transaction(pool, notEntered, { timeout }),
      (error) => error instanceof ConflictError && /seen the token 9\d{18}/.test(error.message),
    )
    await assertReleased(lock)
  }
})

onEachDatabase('nothing is thrown after the commit', async ({ pool, client, lock, sold }) => {
  await lock.transaction(pool, async (connection) => {
    await connection.query(SELL)
    await client.forceRelease(lock.name)
    await client.close()
  })
  assert.equal(await sold(), 1)
})

onEachDatabase('a missing table is named with its statement', async ({ pool, lock }) => {
  await pool.query('DROP TABLE fencelock_fence')
  await assert.rejects(lock.transaction(pool, notEntered), (error) => {
    assert.ok(error instanceof UnsupportedError)
    assert.match(error.message, /CREATE TABLE fencelock_fence/)
    assert.match(error.cause.message, /fencelock_fence.* exist/)
    return true
  })
})

onEachDatabase('the isolation level of a call can be chosen', async ({ pool, lock }) => {
  // Only READ COMMITTED sees a commit from between two reads.
  const body = async (connection) => {
    const read = async () => (await rows(connection, 'SELECT sold FROM product'))[0].sold
    const before = await read()
    await pool.query(SELL)
    return (await read()) - before
  }
  assert.equal(await lock.transaction(pool, body, { isolation: 'read committed' }), 1)
  assert.equal(await lock.transaction(pool, body, { isolation: 'repeatable read' }), 0)
})

test('wrong options and adapters are rejected before the acquire', async (t) => {
  const found = await shop(t, 'postgresql')
  const { pool, client, lock } = found
  const adapter = plainAdapter(found)
  await lock.acquire()
  for (const [target, options, message] of [
    [pool, { isolation: 'serializable; DROP TABLE product' }, /expected read committed/],
    [pool, { timeout: -1 }, /timeout/],
    [adapter, { isolation: 'serializable' }, /in the adapter's begin/],
    [{ ...adapter, dialect: 'oracle' }, {}, /expected postgresql/],
    [{ ...adapter, execute: undefined }, {}, /execute must be a function/],
  ]) {
    const invalid = { code: 'INVALID_ARGUMENT', message }
    await assert.rejects(lock.transaction(target, notEntered, options), invalid)
  }
  const shared = client.lock(lock.name, { shared: true })
  await assert.rejects(shared.transaction(pool, notEntered), /needs an exclusive lock/)
})

test('a connection that the server closes fails the transaction, not the process', async (t) => {
  const { pool, lock, sold } = await shop(t, 'postgresql')
  const body = async (connection) => {
    await connection.query(SELL)
    const ended = new Promise((resolve) => connection.once('end', resolve))
    await connection.query("SET idle_in_transaction_session_timeout = '50ms'")
    await ended
  }
  await assert.rejects(lock.transaction(pool, body))
  assert.equal(await sold(), 0)
})

test('g7: an aborted wait begins no transaction', async (t) => {
  const { pool, lock } = await shop(t, 'postgresql')
  const lease = await lock.acquire()
  const abort = new AbortController()
  const waiting = lock.transaction(pool, notEntered, {
    signal: abort.signal,
  })
  await sleep(10)
  abort.abort(new Error('enough'))
  await assert.rejects(waiting, /enough/)
  await lease.release()
})

for (const kind of ['pool', 'adapter']) {
  test(`timeout and signal end the wait for a connection [${kind}]`, async (t) => {
    const { url, dialect, lock } = await shop(t, 'postgresql')
    const pool = openPool(url, 1)
    const target = kind === 'pool' ? pool : plainAdapter({ pool, dialect })
    const occupied = await pool.connect()
    let runs = 0
    const body = () => runs++

    const late = { name: 'LockTimeoutError', message: /no connection was available/ }
    await assert.rejects(lock.transaction(target, body, { timeout: 0 }), late)
    await assertReleased(lock)

    const abort = new AbortController()
    const waiting = lock.transaction(target, body, { signal: abort.signal })
    await waitUntil(() => pool.waitingCount === 2)
    abort.abort(new Error('enough'))
    await assert.rejects(waiting, /enough/)
    await assertReleased(lock)

    // Both transactions begin now, and must roll back.
    occupied.release()
    assert.deepEqual(await rows(pool, 'SELECT name FROM fencelock_fence'), [])
    assert.equal(runs, 0)
    await pool.end()
  })
}

onEachDatabase('an abort ends the wait at the fence', async ({ pool, client, lock }) => {
  await lock.transaction(pool, async () => {
    await client.forceRelease(lock.name)
    const abort = new AbortController()
    let attempts = 0
    const target = hookedPool(pool, () => ++attempts === 2 && abort.abort(new Error('enough')))
    const options = { signal: abort.signal, timeout: 100_000 }
    const waiting = asOtherCaller(() => lock.transaction(target, notEntered, options))
    await assert.rejects(waiting, /enough/)
    await assertReleased(lock)
  })
})

test('an abort has no effect once the body has begun', async (t) => {
  const { pool, lock, sold } = await shop(t, 'postgresql')
  const abort = new AbortController()
  const body = async (connection) => {
    abort.abort()
    await connection.query(SELL)
  }
  await lock.transaction(pool, body, { signal: abort.signal })
  assert.equal(await sold(), 1)
})

test('g11: a replica is rejected', { skip: SLOW }, async (t) => {
  const { lock, url } = await shop(t, 'postgresql')
  const replica = new URL(serverUrl('postgresql_replica'))
  replica.pathname = new URL(url).pathname
  const pool = openPool(replica.href)
  await waitUntil(() => pool.query('SELECT 1 FROM product').catch(() => false))
  await assert.rejects(lock.transaction(pool, notEntered), { code: 'UNFENCED', message: /replica/ })
  await pool.end()
})

test('a callback pool works too, and other objects are rejected before the acquire', {
  skip: SLOW,
}, async (t) => {
  const { lock, sold, url } = await shop(t, 'mariadb')
  const pool = callbacks.createPool(url)
  await lock.transaction(pool, (connection) => connection.query(SELL))
  assert.equal(await sold(), 1)
  await pool.promise().end()
  for (const wrong of [undefined, null, {}, new pg.Client()]) {
    await assert.rejects(
      lock.transaction(wrong, () => {}),
      /a pool of pg or mysql2/,
    )
  }
  await assert.rejects(lock.transaction(pool), /a function/)
})

test("g11: a faulty adapter can't hide an error", async (t) => {
  const found = await shop(t, 'postgresql')
  const adapter = plainAdapter(found)
  const run = (members, body) => found.lock.transaction({ ...adapter, ...members }, body)
  await assert.rejects(run({ begin() {} }, notEntered), /must call work/)
  const withoutResult = async (tx, statement) => void (await adapter.execute(tx, statement))
  await assert.rejects(run({ execute: withoutResult }, notEntered), /didn't return the row/)
  const swallowing = (work) => adapter.begin(work).catch(() => {})
  await assert.rejects(
    run({ begin: swallowing }, (tx) => tx.query('SELECT * FROM nowhere')),
    /nowhere/,
  )
})

test("a finished transaction leaves no hook on the process's promises", async (t) => {
  const { url } = await shop(t, 'postgresql')
  // Node only gives a promise an id while a hook is enabled.
  const code = `
    import { executionAsyncId } from 'node:async_hooks'
    import pg from 'pg'
    const pool = new pg.Pool({ connectionString: process.argv[1] })
    const client = await fencelock.connect('memory:')
    await client.lock('a').using((lease) => lease.transaction(pool, () => {}))
    await pool.end()
    await new Promise(setImmediate)
    const id = executionAsyncId()
    await null
    console.log(executionAsyncId() === id)`
  assert.equal(await new Program(t, code, url).line(), 'true')
})
