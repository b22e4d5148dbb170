// Tests of how long a lease keeps its lock after Redis has forgotten it.

import assert from 'node:assert/strict'
import { inspect } from 'node:util'
import { connect, LockLostError, LockTimeoutError } from '../index.mjs'
import { lost, ownRedis, SLOW, test, waitUntil } from './support.mjs'

const TTL = 3000
const OPTIONS = { skip: SLOW, timeout: 120_000 }

/** Returns a lock on a Redis of its own, and the steps of the tests. */
async function setUp(t) {
  const { url, redis, restart } = await ownRedis(t)
  redis.on('error', () => {}) // the restart ends its connection
  const client = await connect(url)
  t.after(() => client.close({ force: true }))
  async function enter(timeout) {
    await using rival = await connect(url)
    await rival.lock('a').using(() => {}, { timeout })
  }
  return {
    client,
    redis,
    restart,
    lock: client.lock('a', { ttl: TTL }),
    lose: (lease) => restart().then(() => lost(lease)),
    assertStaysLocked: () => assert.rejects(enter(2 * TTL), LockTimeoutError),
    enter,
  }
}

const BLOCKS = {
  'lock.using': (lock, body) => lock.using(body),
  'await using': async (lock, body) => {
    await using lease = await lock.acquire()
    await body(lease)
  },
  using: async (lock, body) => {
    using lease = await lock.acquire()
    await body(lease)
  },
}

for (const [form, block] of Object.entries(BLOCKS)) {
  test(`g1 a restored key is renewed until its block ends [${form}]`, OPTIONS, async (t) => {
    const { lock, lose, assertStaysLocked, enter } = await setUp(t)
    let hasEnded = false
    const body = async (lease) => {
      await lose(lease)
      assert.equal(lease.held, false)
      await assertStaysLocked()
      hasEnded = true
    }
    await assert.rejects(block(lock, body), LockLostError)
    assert.ok(hasEnded)
    await enter(1000)
  })

  test(`g1 a block gets its key back after a flush [${form}]`, OPTIONS, async (t) => {
    const { lock, redis, enter } = await setUp(t)
    let hasEnded = false
    const body = async (lease) => {
      await redis.flushdb()
      await lost(lease)
      await waitUntil(() => redis.exists('fencelock:a'))
      hasEnded = true
    }
    await assert.rejects(block(lock, body), LockLostError)
    assert.ok(hasEnded)
    await enter(TTL)
  })
}

test('g4 a flush frees the name of a lease outside a block', OPTIONS, async (t) => {
  const { client, redis, enter } = await setUp(t)
  const lease = await client.lock('a', { ttl: 600_000 }).acquire()
  await redis.flushdb()
  await assert.rejects(lease.renew(), LockLostError)
  await enter(TTL)
  assert.ok(lease.lost) // the collector would otherwise have released it
})

const SIGNS_OF_LOSS = {
  held: (lease) => assert.equal(lease.held, false),
  lost: (lease) => assert.equal(lease.lost, true),
  remaining: (lease) => assert.equal(lease.remaining, 0),
  check: (lease) => assert.throws(() => lease.check(), LockLostError),
  signal: lost,
}

for (const [sign, see] of Object.entries(SIGNS_OF_LOSS)) {
  test(`g4 a restored key runs out once its holder is told [${sign}]`, OPTIONS, async (t) => {
    const { lock, restart, assertStaysLocked, enter } = await setUp(t)
    const lease = await lock.acquire()
    await restart()
    await waitUntil(() => inspect(lease).includes('held: false'))
    await assertStaysLocked()
    await see(lease)
    await enter(TTL + 2000)
    assert.ok(lease.lost) // the collector would otherwise have released it
  })
}
