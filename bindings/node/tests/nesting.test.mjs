// Tests of calls that begin in a body. rivals.test.mjs has those that need one of its names.

import assert from 'node:assert/strict'
import { of } from 'rxjs'
import {
  asOtherCaller,
  event,
  notEntered,
  onEachDatabase,
  openPool,
  plainAdapter,
  READ,
  rows,
  SELL,
  shop,
  unfenced,
} from './databases.mjs'
import { SLOW, test } from './support.mjs'

async function buy(connection) {
  const [{ stock }] = await rows(connection, READ)
  if (stock > 0) await connection.query(SELL)
}

async function isFree(lock) {
  const lease = await lock.tryAcquire()
  await lease?.release()
  return lease !== null
}

test('g11: work that outlives its body gets its own transaction', async (t) => {
  const { pool, lock, sold } = await shop(t, 'postgresql')
  const ended = event()
  let later
  await lock.transaction(pool, () => {
    later = ended.then(() => lock.transaction(pool, buy)).then(sold)
  })
  ended.resolve()
  assert.equal(await later, 1)
})

test('g11: a body that returns a generator or an Observable commits nothing', async (t) => {
  const { pool, client, lock, sold } = await shop(t, 'postgresql')
  const other = client.lock('b')
  const forms = [
    (body) => lock.transaction(pool, body),
    (body) => lock.using(async (lease) => void (await lease.transaction(pool, body))),
    (body) => lock.transaction(pool, async (tx) => void (await other.transaction(tx, body))),
  ]
  const results = [
    [function* () {}, /generator/],
    [async function* () {}, /generator/],
    [() => of(1), /Observable.*lastValueFrom/],
  ]
  for (const run of forms) {
    for (const [createResult, message] of results) {
      const body = (connection) => buy(connection).then(createResult)
      await assert.rejects(run(body), { code: 'INVALID_ARGUMENT', message })
      assert.deepEqual([await sold(), await isFree(lock), await isFree(other)], [0, true, true])
    }
  }
})

onEachDatabase('concurrent nested calls take turns in the outer transaction', async (found) => {
  const { pool, lock, sold } = found
  await lock.transaction(pool, async (_, outer) => {
    const nested = (connection, lease) => {
      assert.equal(lease, outer)
      return buy(connection)
    }
    await Promise.all([outer.transaction(pool, nested), outer.transaction(pool, nested)])
    assert.equal(await sold(), 0)
  })
  assert.equal(await sold(), 1)
})

onEachDatabase('a nested name is fenced and held until the commit', async (found) => {
  const { pool, client, sold } = found
  const body = async (tx) => {
    await client.lock('b').transaction(tx, buy)
    await client.lockAll(['b', 'c']).transaction(tx, buy)
    assert.equal(await isFree(client.lock('b')), false)
  }
  await client.lock('a').transaction(pool, body, { isolation: 'read committed' })
  assert.equal(await isFree(client.lockAll(['a', 'b', 'c'])), true)
  assert.equal((await rows(pool, 'SELECT token FROM fencelock_fence')).length, 3)
  assert.equal(await sold(), 1)
})

onEachDatabase('g11: a name is fenced again after a savepoint has undone it', async (found) => {
  const { pool, client, lock } = found
  const body = async (connection) => {
    const nested = (body) => client.lock('b').transaction(connection, body)
    await connection.query('SAVEPOINT a')
    await nested(() => {})
    await connection.query('ROLLBACK TO SAVEPOINT a')
    await nested(async () => {
      await client.forceRelease('b')
      const rival = () => client.lock('b').transaction(pool, notEntered, { timeout: 0 })
      await assert.rejects(asOtherCaller(rival), { code: 'TIMEOUT' })
    })
  }
  await lock.transaction(pool, body, { isolation: 'read committed' })
})

onEachDatabase("g11: a nested body can't undo its own fence", async (found) => {
  const { pool, client, lock, sold } = found
  const body = async (connection) => {
    await connection.query('SAVEPOINT a')
    await client.lock('b').transaction(connection, async () => {
      await connection.query('ROLLBACK TO SAVEPOINT a')
      await buy(connection)
    })
  }
  const outer = lock.transaction(pool, body, { isolation: 'read committed' })
  await assert.rejects(outer, unfenced(/ended the fenced transaction/))
  assert.equal(await sold(), 0)
})

onEachDatabase('g11: a nested name is rejected under a snapshot', async ({ pool, client }) => {
  const body = (tx) => client.lock('b').transaction(tx, notEntered)
  const outer = client.lock('a').transaction(pool, body, { isolation: 'repeatable read' })
  await assert.rejects(outer, { code: 'INVALID_ARGUMENT', message: /snapshot.*lockAll/ })
})

test('g11: a caught error of a nested call prevents the commit', async (t) => {
  const { pool, client, lock, sold } = await shop(t, 'postgresql')
  const catching = (nested) => async (connection, lease) => {
    await connection.query(SELL)
    await assert.rejects(nested(lease, connection))
  }
  const throwing = (lease) =>
    lease.transaction(pool, () => Promise.reject(new RangeError('declined')))
  await assert.rejects(lock.transaction(pool, catching(throwing)), unfenced(/nested call failed/))

  await pool.query("INSERT INTO fencelock_fence VALUES ('b', 9000000000000000000)")
  const overtaken = (_, tx) => client.lock('b').transaction(tx, notEntered)
  await assert.rejects(lock.transaction(pool, catching(overtaken)), { code: 'LOST' })
  assert.equal(await sold(), 0)
  assert.equal(await isFree(client.lock('b')), true)
})

test('the outer call survives a nested call that gets no lock', async (t) => {
  const { pool, client, lock, sold } = await shop(t, 'postgresql')
  await client.lock('b').acquire()
  await lock.transaction(pool, async (connection) => {
    const nested = client.lock('b').transaction(connection, notEntered, { timeout: 0 })
    await assert.rejects(nested, { code: 'TIMEOUT' })
    await buy(connection)
  })
  assert.equal(await sold(), 1)
})

test('a timeout ends the wait for an earlier nested call', async (t) => {
  const { pool, lock } = await shop(t, 'postgresql')
  await lock.transaction(pool, async (_, lease) => {
    const resumed = event()
    const first = lease.transaction(pool, () => resumed)
    const second = lease.transaction(pool, notEntered, { timeout: 10 })
    await assert.rejects(second, { code: 'TIMEOUT' }).finally(resumed.resolve)
    await first
  })
})

test("the commit waits for a nested call that the body doesn't await", async (t) => {
  const { pool, client, lock, sold } = await shop(t, 'postgresql')
  await lock.transaction(pool, (tx) => void client.lock('b').transaction(tx, buy))
  assert.equal(await sold(), 1)
})

test("a nested fence that has to wait can't silently undo a query of the body", async (t) => {
  const found = await shop(t, 'postgresql')
  const { pool, client, lock, sold } = found
  const [hasBegun, resumed] = [event(), event()]
  const stale = client.lock('b').transaction(pool, () => hasBegun.resolve() ?? resumed)
  await hasBegun
  await client.forceRelease('b')

  const plain = plainAdapter(found)
  const hasSavepoint = event()
  function execute(tx, statement) {
    if (statement.sql.startsWith('SAVEPOINT')) hasSavepoint.resolve()
    if (statement.sql.startsWith('ROLLBACK TO')) resumed.resolve()
    return plain.execute(tx, statement)
  }
  const adapter = { ...plain, execute }
  const body = (tx) =>
    Promise.allSettled([
      client.lock('b').transaction(tx, notEntered),
      hasSavepoint.then(() => tx.query(SELL)),
    ])
  await assert.rejects(lock.transaction(adapter, body), { code: 'TIMEOUT', message: /lockAll/ })
  await stale
  assert.equal(await sold(), 0)
})

test('a nested call fences another database with the same lease', async (t) => {
  const [first, second] = [await shop(t, 'postgresql'), await shop(t, 'postgresql')]
  const { client } = first
  await client.lock('a').transaction(first.pool, async (_, lease) => {
    await client.lock('b').transaction(second.pool, () => lease.transaction(second.pool, buy))
    assert.equal(await second.sold(), 1)
    assert.equal(await isFree(client.lock('b')), true)
    const [{ token }] = await rows(
      second.pool,
      "SELECT token FROM fencelock_fence WHERE name = 'a'",
    )
    assert.equal(BigInt(token), lease.token)
  })
})

test("a second target on an empty pool doesn't wait forever", { skip: SLOW }, async (t) => {
  const { url, dialect, client, lock } = await shop(t, 'postgresql')
  const pool = openPool(url, 1)
  const body = () => client.lock('b').transaction(plainAdapter({ pool, dialect }), notEntered)
  await assert.rejects(lock.transaction(pool, body), /no connection was available/)
  await pool.end()
})

test("a second adapter for the same database doesn't wait forever", { skip: SLOW }, async (t) => {
  const found = await shop(t, 'postgresql')
  const adapter = () => plainAdapter(found)
  const body = (_, lease) => lease.transaction(adapter(), notEntered)
  await assert.rejects(found.lock.transaction(adapter(), body), /with the same target/)
})

test("g11: a hook's call with the same name doesn't free the lock before the commit", async (t) => {
  const found = await shop(t, 'postgresql')
  const { pool, lock, sold } = found
  const adapter = plainAdapter(found)
  let ofHook
  const begin = (work) =>
    adapter.begin(async (connection) => {
      const lease = await work(connection)
      ofHook = lock.transaction(pool, async (next, own) => {
        await buy(next)
        return own === lease && own.held
      })
      await connection.query(READ)
      assert.ok(lease.held)
    })
  await lock.transaction({ ...adapter, begin }, (next, lease) => buy(next).then(() => lease))
  assert.deepEqual([await ofHook, await sold(), await isFree(lock)], [true, 1, true])
})

onEachDatabase('g11: a call on the same target must say whether it joins', async (found) => {
  const { pool, client, lock, sold } = found
  const lease = await client.lock('c').acquire()
  for (const target of [pool, plainAdapter(found)]) {
    await lock.transaction(target, async (tx) => {
      for (const source of [client.lock('b'), client.lockAll(['b', 'd']), lease]) {
        await assert.rejects(source.transaction(target, notEntered), /To join.*separate: true/)
      }
      await buy(tx)
    })
  }
  await lease.release()
  assert.equal(await sold(), 1)
})

test("g11: a passed tx wins over another request's context", async (t) => {
  const { pool, client, lock, sold } = await shop(t, 'postgresql')
  const [queued, done] = [event(), event()]
  const declined = client.lock('other request').transaction(pool, async () => {
    done.resolve((await queued)())
    await done
    throw new RangeError('declined')
  })
  await lock.transaction(pool, async (tx) => {
    const nested = (inner) => client.lock('c').transaction(inner, buy)
    queued.resolve(() => client.lock('b').transaction(tx, nested))
    await assert.rejects(declined, RangeError)
    assert.deepEqual([await sold(), await isFree(client.lock('c'))], [0, false])
  })
  assert.equal(await sold(), 1)
})

test("g11: a kept tx doesn't join its connection's next transaction", async (t) => {
  const { url, client, lock } = await shop(t, 'postgresql')
  const pool = openPool(url, 1)
  t.after(() => pool.end())
  const isReused = event()
  let late
  await lock.transaction(pool, (tx) => {
    late = isReused.then(() => client.lock('b').transaction(tx, notEntered))
  })
  await lock.transaction(pool, () => {
    isReused.resolve()
    return assert.rejects(late, { code: 'INVALID_ARGUMENT', message: /body that still runs/ })
  })
})

test("g11: a kept tx is rejected in the context of its connection's next user", async (t) => {
  const { url, client, lock } = await shop(t, 'postgresql')
  const pool = openPool(url, 1)
  t.after(() => pool.end())
  const kept = await lock.transaction(pool, (tx) => [tx])
  const late = () => client.lock('b').transaction(kept[0], notEntered)
  await lock.transaction(pool, async () => {
    await assert.rejects(late(), /body that still runs/)
    await assert.rejects(asOtherCaller(late), /body that still runs/)
  })
})

test("g11: an adapter's reused tx only joins in its body's context", async (t) => {
  const found = await shop(t, 'postgresql')
  const [plain, tx] = [plainAdapter(found), {}]
  const begin = (work) =>
    plain.begin((connection) =>
      work(Object.assign(tx, { query: connection.query.bind(connection) })),
    )
  await found.lock.transaction({ ...plain, begin }, () => {})
  await found.lock.transaction({ ...plain, begin }, async () => {
    const nested = (body) => found.client.lock('b').transaction(tx, body)
    await assert.rejects(
      asOtherCaller(() => nested(notEntered)),
      /AsyncResource.bind/,
    )
    await nested(buy)
  })
  assert.equal(await found.sold(), 1)
})

test("g11: a body's lease joins its own transaction from within a separate one", async (t) => {
  const { pool, client, lock } = await shop(t, 'postgresql')
  await lock.transaction(pool, async (tx, lease) => {
    const isOuter = () => lease.transaction(pool, (inner) => inner === tx, { timeout: 5000 })
    assert.equal(await client.lock('b').transaction(pool, isOuter, { separate: true }), true)
  })
})

test('a call that passes tx can neither re-enter nor run separately', async (t) => {
  const { pool, client, lock } = await shop(t, 'postgresql')
  await lock.transaction(pool, async (tx, lease) => {
    await assert.rejects(lock.transaction(tx, notEntered), /call lease\.transaction/)
    const both = client.lock('b').transaction(tx, notEntered, { separate: true })
    await assert.rejects(both, /pass the pool or adapter/)
    assert.equal(await lease.transaction(tx, (inner) => inner === tx), true)
  })
})

test("a join from outside the body's context doesn't wait forever", async (t) => {
  const { pool, client, lock } = await shop(t, 'postgresql')
  await lock.transaction(pool, (tx) =>
    client.lock('b').transaction(tx, async () => {
      t.mock.timers.enable({ apis: ['setTimeout'] })
      const queued = asOtherCaller(() => client.lock('c').transaction(tx, notEntered))
      t.mock.timers.tick(5000)
      t.mock.timers.reset()
      await assert.rejects(queued, { code: 'TIMEOUT', message: /earlier nested call/ })
    }),
  )
})
