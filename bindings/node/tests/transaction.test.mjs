// Tests of transactions that begin by writing the fence of their lock, and exclude others until the
// commit.

import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { test } from 'node:test'
import { setTimeout as sleep } from 'node:timers/promises'
import callbacks from 'mysql2'
import mysql from 'mysql2/promise'
import pg from 'pg'
import {
  ConflictError,
  connect,
  LockLostError,
  LockTimeoutError,
  UnsupportedError,
} from '../index.mjs'
import native from '../lib/native.js'
import { DATABASE_KINDS, HANG_TIMEOUT, serverUrl, slow, uniqueName } from './support.mjs'

const SELL = 'UPDATE product SET stock = stock - 1'

/** The databases. Each entry opens a pool, and offers the same functions for queries. */
const DATABASES = {
  postgresql: {
    // Dropping the database ends connections that the pool is still closing.
    open: (url) => new pg.Pool({ connectionString: url }).on('error', () => {}),
    drop: (name) => `DROP DATABASE ${name} WITH (FORCE)`,
    rows: async (pool, sql) => (await pool.query(sql)).rows,
  },
  mariadb: {
    open: (url) => mysql.createPool(url),
    drop: (name) => `DROP DATABASE ${name}`,
    rows: async (pool, sql) => (await pool.query(sql))[0],
  },
}

async function shop(t, kind) {
  const database = DATABASES[kind]
  const url = new URL(serverUrl(kind))
  const name = `t_${randomUUID().replaceAll('-', '')}`
  const admin = database.open(url.href)
  await admin.query(`CREATE DATABASE ${name}`)
  url.pathname = name
  const pool = database.open(url.href)
  const client = await connect(`memory:${name}`)
  t.after(async () => {
    await client.close()
    await pool.end()
    await admin.query(database.drop(name))
    await admin.end()
  })
  await pool.query('CREATE TABLE product (id int PRIMARY KEY, stock int)')
  await pool.query('INSERT INTO product (id, stock) VALUES (1, 100)')
  const stock = async () => (await database.rows(pool, 'SELECT stock FROM product'))[0].stock
  const fence = () => pool.query(native.fenceTable(kind))
  return { pool, client, stock, fence, url: url.href, lock: client.lock(uniqueName()) }
}

function onEachDatabase(name, run) {
  for (const kind of DATABASE_KINDS) {
    test(`${name} [${kind}]`, { timeout: 60_000 }, async (t) => {
      const found = await shop(t, kind)
      await found.fence()
      await run(found, kind)
    })
  }
}

/** Waits for the release, which runs in the background. The limit is shorter than the ttl. */
async function assertReleased(lock) {
  await (await lock.acquire({ timeout: HANG_TIMEOUT })).release()
}

onEachDatabase('the lock is held until after the commit', async ({ pool, lock, stock }) => {
  const given = await lock.transaction(pool, async (connection, lease) => {
    assert.equal(lease.held, true)
    await connection.query(SELL)
    assert.equal(await lock.tryAcquire(), null)
    return 'sold'
  })
  assert.equal(given, 'sold')
  assert.equal(await stock(), 99)
  await assertReleased(lock)
})

onEachDatabase('a body that throws writes nothing', async ({ pool, lock, stock }) => {
  const body = async (connection) => {
    await connection.query(SELL)
    throw new RangeError('no')
  }
  await assert.rejects(lock.transaction(pool, body), RangeError)
  assert.equal(await stock(), 100)
  await assertReleased(lock)
})

onEachDatabase('several transactions under one lease', async ({ pool, lock, stock }) => {
  await lock.using(async (lease) => {
    for (let n = 0; n < 3; n++) await lease.transaction(pool, (c) => c.query(SELL))
  })
  assert.equal(await stock(), 97)
})

onEachDatabase(
  'g4: a holder that was overtaken writes nothing',
  async ({ pool, client, lock, stock }) => {
    const late = await lock.acquire()
    await late.transaction(pool, () => {})
    await client.forceRelease(lock.name)
    await lock.transaction(pool, (connection) => connection.query(SELL))
    // This simulates a holder that was overtaken right after its check and hasn't noticed the loss.
    late.check = () => {}
    await assert.rejects(
      late.transaction(pool, (connection) => connection.query(SELL)),
      (error) => error instanceof LockLostError && /another holder has been/.test(error.message),
    )
    assert.equal(await stock(), 99)
  },
)

onEachDatabase(
  'a lock that was overtaken before its first statement begins again',
  async ({ pool, client, lock, stock }, kind) => {
    const open = kind === 'mariadb' ? 'getConnection' : 'connect'
    const original = pool[open].bind(pool)
    pool[open] = async () => {
      pool[open] = original
      await client.forceRelease(lock.name)
      await lock.transaction(pool, (connection) => connection.query(SELL))
      return original()
    }
    let times = 0
    await lock.transaction(pool, async (connection) => {
      times++
      await connection.query(SELL)
    })
    assert.equal(times, 1)
    assert.equal(await stock(), 98)
  },
)

onEachDatabase(
  'an earlier transaction that is still open is a timeout',
  async ({ pool, client, lock }) => {
    await lock.transaction(pool, async () => {
      await client.forceRelease(lock.name)
      await assert.rejects(
        lock.transaction(pool, () => assert.fail('it is not in'), { timeout: 500 }),
        (error) => error instanceof LockTimeoutError && error.cause !== undefined,
      )
      const limited = client.lock(lock.name, { timeout: 500 })
      await assert.rejects(limited.transaction(pool, assert.fail), LockTimeoutError)
    })
  },
)

onEachDatabase(
  'a database that knows higher tokens is a conflict',
  async ({ pool, lock }, kind) => {
    const name = kind === 'mariadb' ? `CAST('${lock.name}' AS binary)` : `'${lock.name}'`
    await pool.query(
      `INSERT INTO fencelock_fence (name, token) VALUES (${name}, 9000000000000000000)`,
    )
    // A late release must not turn the next attempt into a timeout.
    const acquire = lock.acquire.bind(lock)
    lock.acquire = async (options) => {
      const lease = await acquire(options)
      const release = lease.release.bind(lease)
      return Object.assign(lease, { release: () => sleep(100).then(release) })
    }
    for (const timeout of [0, 200]) {
      await assert.rejects(
        lock.transaction(pool, () => assert.fail('it is not in'), { timeout }),
        (error) => error instanceof ConflictError && /seen the token 9\d{18}/.test(error.message),
      )
      await assertReleased(lock)
    }
  },
)

onEachDatabase('nothing is thrown after the commit', async ({ pool, client, lock, stock }) => {
  await lock.transaction(pool, async (connection) => {
    await connection.query(SELL)
    await client.forceRelease(lock.name)
    await client.close()
  })
  assert.equal(await stock(), 99)
})

for (const kind of DATABASE_KINDS) {
  test(`a missing table is named with its statement [${kind}]`, async (t) => {
    const { pool, lock } = await shop(t, kind)
    await assert.rejects(
      lock.transaction(pool, () => assert.fail('it is not in')),
      (error) =>
        error instanceof UnsupportedError && /CREATE TABLE fencelock_fence/.test(error.message),
    )
  })
}

test('a commit that PostgreSQL turns into a silent rollback throws', async (t) => {
  const { pool, lock, fence, stock } = await shop(t, 'postgresql')
  await fence()
  const body = async (connection) => {
    await connection.query(SELL)
    await assert.rejects(connection.query('SELECT * FROM nowhere'))
  }
  await assert.rejects(lock.transaction(pool, body), /one of its statements had failed/)
  assert.equal(await stock(), 100)
})

slow('statements after a deadlock are not committed', async (t) => {
  const { pool, lock, stock, fence } = await shop(t, 'mariadb')
  await fence()
  const body = async (connection) => {
    await connection.query(SELL)
    await connection.query('ROLLBACK') // MariaDB does the same after a deadlock
    await connection.query(SELL)
  }
  await assert.rejects(lock.transaction(pool, body), LockLostError)
  assert.equal(await stock(), 100)
})

test('a connection that the server closes fails the transaction, not the process', async (t) => {
  const { pool, lock, fence, stock } = await shop(t, 'postgresql')
  await fence()
  const body = async (connection) => {
    await connection.query(SELL)
    const ended = new Promise((resolve) => connection.once('end', resolve))
    await connection.query("SET idle_in_transaction_session_timeout = '50ms'")
    await ended
  }
  await assert.rejects(lock.transaction(pool, body))
  assert.equal(await stock(), 100)
})

test('g7: an aborted wait begins no transaction', async (t) => {
  const { pool, lock, fence } = await shop(t, 'postgresql')
  await fence()
  const lease = await lock.acquire()
  const abort = new AbortController()
  const waiting = lock.transaction(pool, () => assert.fail('it is not in'), {
    signal: abort.signal,
  })
  await sleep(10)
  abort.abort(new Error('enough'))
  await assert.rejects(waiting, /enough/)
  await lease.release()
})

slow('a callback pool works too, and other objects are rejected before the acquire', async (t) => {
  const { lock, fence, stock, url } = await shop(t, 'mariadb')
  await fence()
  const pool = callbacks.createPool(url)
  await lock.transaction(pool, (connection) => connection.query(SELL))
  assert.equal(await stock(), 99)
  await pool.promise().end()
  for (const wrong of [undefined, null, {}, new pg.Client()]) {
    await assert.rejects(
      lock.transaction(wrong, () => {}),
      /a pool of pg or mysql2/,
    )
  }
  await assert.rejects(lock.transaction(pool), /a function/)
})
