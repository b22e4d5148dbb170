// Tests of bodies that leave their transaction, and of nested calls.

import assert from 'node:assert/strict'
import { once } from 'node:events'
import { test } from 'node:test'
import { outsideTransaction } from '../index.mjs'
import { event, onEachDatabase, plainAdapter, READ, rows, SELL, shop } from './databases.mjs'
import { slow } from './support.mjs'

const notEntered = () => assert.fail('the body must not run')
const unfenced = (message) => ({ name: 'UnfencedError', code: 'UNFENCED', message })

async function buy(connection) {
  const [{ stock }] = await rows(connection, READ)
  if (stock > 0) await connection.query(SELL)
}

async function isFree(lock) {
  const lease = await lock.tryAcquire()
  await lease?.release()
  return lease !== null
}

onEachDatabase("g11: a body can't begin or end a transaction", async (found) => {
  const { pool, lock, sold, dialect } = found
  const statements = [
    'begin',
    'START TRANSACTION',
    ' COMMIT;',
    'ROLLBACK',
    { sql: 'ROLLBACK WORK' },
  ]
  const calls = statements.map((sql) => (connection) => connection.query(sql))
  for (const method of dialect === 'mysql' ? ['beginTransaction', 'commit', 'rollback'] : []) {
    calls.push((connection) => connection[method]())
  }
  for (const call of calls) {
    const body = async (connection) => {
      await connection.query(SELL)
      await call(connection).catch(() => {})
    }
    await assert.rejects(lock.transaction(pool, body), unfenced(/can't begin or end/))
  }
  assert.equal(await sold(), 0)
})

onEachDatabase('a body can use savepoints, and keeps its connection', async (found) => {
  const { pool, lock, sold } = found
  await lock.transaction(pool, async (connection) => {
    connection.release()
    for (const sql of [SELL, 'SAVEPOINT a', SELL, 'ROLLBACK TO SAVEPOINT a']) {
      await connection.query(sql)
    }
  })
  assert.equal(await sold(), 1)
})

onEachDatabase('g11: statements after a hidden rollback are not stored', async (found) => {
  const { pool, lock, sold } = found
  const body = async (connection) => {
    await connection.query(SELL)
    await connection.query('/* as after a deadlock */ ROLLBACK')
    await connection.query(SELL)
  }
  await assert.rejects(lock.transaction(pool, body), unfenced(/ended the fenced transaction/))
  assert.equal(await sold(), 0)
})

onEachDatabase('g11: a connection is useless after its block', async (found) => {
  const { pool, lock, sold, dialect } = found
  const [connection, statement] = await lock.transaction(pool, async (connection) => [
    connection,
    dialect === 'mysql' && (await connection.prepare(SELL)),
  ])
  await assert.rejects(connection.query(SELL), unfenced(/after its body had returned/))
  if (statement) assert.throws(() => statement.execute([]), unfenced(/after its body/))
  assert.equal(await sold(), 0)
})

onEachDatabase('g11: a body that leaves queries running rolls back', async (found) => {
  const { pool, lock, sold } = found
  let forgotten
  const body = (connection) => {
    forgotten = assert.rejects(connection.query(SELL).then(() => connection.query(SELL)))
  }
  await assert.rejects(lock.transaction(pool, body), unfenced(/Await each query/))
  await forgotten
  assert.equal(await sold(), 0)
})

onEachDatabase("g11: a body can't use a second connection of its pool", async (found) => {
  const { pool, lock, sold } = found
  const body = async (connection) => {
    await connection.query(SELL)
    await pool.query(SELL).catch(() => {})
  }
  await assert.rejects(lock.transaction(pool, body), unfenced(/a second connection/))
  assert.equal(await sold(), 0)
})

test('other callers use the pool while a body runs', async (t) => {
  const { pool, lock, sold } = await shop(t, 'postgresql')
  const [hasBegun, resumed] = [event(), event()]
  const running = lock.transaction(pool, () => hasBegun.resolve() ?? resumed)
  await hasBegun
  assert.equal(await sold(), 0)
  resumed.resolve()
  await running
})

test('g11: work that outlives its body gets a warning, or its own transaction', async (t) => {
  const { pool, lock, sold } = await shop(t, 'postgresql')
  const ended = event()
  let later
  await lock.transaction(pool, () => {
    later = ended.then(() => lock.transaction(pool, buy)).then(sold)
  })
  const warning = once(process, 'warning')
  ended.resolve()
  assert.equal(await later, 1)
  assert.match((await warning)[0].message, /used the pool after its end/)
})

test('g11: an adapter without pools warns about a body that ignores tx', async (t) => {
  const found = await shop(t, 'postgresql')
  const warning = once(process, 'warning')
  await found.lock.transaction({ ...plainAdapter(found), pools: [] }, () => buy(found.pool))
  assert.match((await warning)[0].message, /didn't use its transaction/)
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

onEachDatabase('concurrent nested calls take turns in the outer transaction', async (found) => {
  const { pool, lock, sold } = found
  await lock.transaction(pool, async (_, outer) => {
    const nested = (connection, lease) => {
      assert.equal(lease, outer)
      return buy(connection)
    }
    await Promise.all([outer.transaction(pool, nested), outer.transaction(pool, nested)])
    assert.equal(await outsideTransaction(sold), 0)
  })
  assert.equal(await sold(), 1)
})

onEachDatabase('a nested name is fenced and held until the commit', async (found) => {
  const { pool, client, sold } = found
  const body = async () => {
    await client.lock('b').transaction(pool, buy)
    await client.lockAll(['b', 'c']).transaction(pool, buy)
    assert.equal(await isFree(client.lock('b')), false)
  }
  await client.lock('a').transaction(pool, body, { isolation: 'read committed' })
  assert.equal(await isFree(client.lockAll(['a', 'b', 'c'])), true)
  assert.equal((await rows(pool, 'SELECT token FROM fencelock_fence')).length, 3)
  assert.equal(await sold(), 1)
})

onEachDatabase('g11: a name is fenced again after a savepoint has undone it', async (found) => {
  const { pool, client, lock } = found
  const nested = (body) => client.lock('b').transaction(pool, body)
  const body = async (connection) => {
    await connection.query('SAVEPOINT a')
    await nested(() => {})
    await connection.query('ROLLBACK TO SAVEPOINT a')
    await nested(async () => {
      await client.forceRelease('b')
      const rival = () => client.lock('b').transaction(pool, notEntered, { timeout: 0 })
      await assert.rejects(outsideTransaction(rival), { code: 'TIMEOUT' })
    })
  }
  await lock.transaction(pool, body, { isolation: 'read committed' })
})

onEachDatabase("g11: a nested body can't undo its own fence", async (found) => {
  const { pool, client, lock, sold } = found
  const body = async (connection) => {
    await connection.query('SAVEPOINT a')
    await client.lock('b').transaction(pool, async (connection) => {
      await connection.query('ROLLBACK TO SAVEPOINT a')
      await buy(connection)
    })
  }
  const outer = lock.transaction(pool, body, { isolation: 'read committed' })
  await assert.rejects(outer, unfenced(/ended the fenced transaction/))
  assert.equal(await sold(), 0)
})

onEachDatabase('g11: a nested name is rejected under a snapshot', async ({ pool, client }) => {
  const body = () => client.lock('b').transaction(pool, notEntered)
  const outer = client.lock('a').transaction(pool, body, { isolation: 'repeatable read' })
  await assert.rejects(outer, { code: 'INVALID_ARGUMENT', message: /snapshot.*lockAll/ })
})

test('g11: a caught error of a nested call prevents the commit', async (t) => {
  const { pool, client, lock, sold } = await shop(t, 'postgresql')
  const catching = (nested) => async (connection, lease) => {
    await connection.query(SELL)
    await assert.rejects(nested(lease))
  }
  const throwing = (lease) =>
    lease.transaction(pool, () => Promise.reject(new RangeError('declined')))
  await assert.rejects(lock.transaction(pool, catching(throwing)), unfenced(/nested call failed/))

  await pool.query("INSERT INTO fencelock_fence VALUES ('b', 9000000000000000000)")
  const overtaken = () => client.lock('b').transaction(pool, notEntered)
  await assert.rejects(lock.transaction(pool, catching(overtaken)), { code: 'LOST' })
  assert.equal(await sold(), 0)
  assert.equal(await isFree(client.lock('b')), true)
})

test('the outer call survives a nested call that gets no lock', async (t) => {
  const { pool, client, lock, sold } = await shop(t, 'postgresql')
  await client.lock('b').acquire()
  await lock.transaction(pool, async (connection) => {
    const nested = client.lock('b').transaction(pool, notEntered, { timeout: 0 })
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
  await lock.transaction(pool, () => void client.lock('b').transaction(pool, buy))
  assert.equal(await sold(), 1)
})

test("g11: a body can't work alongside its nested call", async (t) => {
  const { pool, lock, sold } = await shop(t, 'postgresql')
  const body = (connection, lease) => Promise.all([lease.transaction(pool, buy), buy(connection)])
  await assert.rejects(lock.transaction(pool, body), unfenced(/during a nested call/))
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

test('g11: a second target on the same pool is rejected', async (t) => {
  const found = await shop(t, 'postgresql')
  const { pool, lock } = found
  const body = (_, lease) => lease.transaction(plainAdapter(found), notEntered)
  await assert.rejects(lock.transaction(pool, body), unfenced(/Pass the same object/))
})

slow("a second adapter for the same database doesn't wait forever", async (t) => {
  const found = await shop(t, 'postgresql')
  const adapter = () => ({ ...plainAdapter(found), pools: [] })
  const body = (_, lease) => lease.transaction(adapter(), notEntered)
  await assert.rejects(found.lock.transaction(adapter(), body), unfenced(/of this lease holds/))
})
