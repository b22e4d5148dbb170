// Tests of all operations on every backend. Each test is named after the guarantee that it checks.

import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import * as fencelock from '../index.mjs'
import {
  BACKENDS,
  emptyQueue,
  HANG_TIMEOUT,
  lost,
  MAX_LATENESS,
  onEach,
  ownRedis,
  SLOW,
  test,
  uniqueName,
  waitUntil,
} from './support.mjs'

const { connect, LockLostError, LockTimeoutError, ClosedError, UnavailableError } = fencelock

async function clients(t, url) {
  const both = await Promise.all([connect(url), connect(url)])
  t.after(() => Promise.all(both.map((client) => client.close({ force: true }))))
  return both
}

onEach(BACKENDS, 'g1 one lease at a time, and the waiter gets it', async (t, url, name) => {
  const [client, other] = await clients(t, url)
  const lease = await client.lock(name).acquire()
  assert.equal(await other.lock(name).tryAcquire(), null)
  await assert.rejects(other.lock(name).acquire({ timeout: 30 }), LockTimeoutError)
  await assert.rejects(other.lock(name).acquire({ timeout: 0 }), LockTimeoutError)
  const waiting = other.lock(name).acquire({ timeout: HANG_TIMEOUT })
  await waitUntil(async () => (await client.inspect(name)).queue.length === 1)
  await lease.release()
  const next = await waiting
  assert.ok(next.held && !lease.held)
  assert.ok(next.token > lease.token)
  assert.equal(typeof next.token, 'bigint')
  await next.release()
  await next.release() // has no effect
  assert.equal((await client.inspect(name)).state, 'free')
})

onEach(BACKENDS, 'g1 tasks that share a lock object exclude each other', async (t, url, name) => {
  const [client] = await clients(t, url)
  const lock = client.lock(name)
  let inside = 0
  let last = 0n
  const work = async (lease) => {
    inside += 1
    assert.equal(inside, 1)
    assert.ok(lease.token > last)
    last = lease.token
    await sleep(1)
    inside -= 1
  }
  await Promise.all(Array.from({ length: 20 }, () => lock.using(work, { timeout: HANG_TIMEOUT })))
})

onEach(BACKENDS, 'g1 the blocking form is the same lock', async (t, url, name) => {
  const [, other] = await clients(t, url)
  const client = fencelock.connectSync(url)
  const lock = client.lock(name)
  const lease = lock.acquireSync({ timeout: HANG_TIMEOUT })
  assert.ok(lease.held && lease.remaining > 0)
  assert.equal(lock.tryAcquireSync(), null)
  assert.throws(() => lock.acquireSync({ timeout: 20 }), LockTimeoutError)
  assert.throws(() => lock.acquireSync({ timeout: 0 }), LockTimeoutError)
  assert.equal(await other.lock(name).tryAcquire(), null)
  await emptyQueue(other, name)
  lease.releaseSync()
  lease.releaseSync()
  assert.throws(() => lease.check(), LockLostError)
  lock.tryAcquireSync().releaseSync()
  client.closeSync()
  client.closeSync()
  assert.throws(() => lock.acquireSync(), ClosedError)
})

onEach(
  BACKENDS,
  'g2 a fixed lease ends at its ttl, which is told',
  { skip: SLOW },
  async (t, url, name) => {
    const [client, other] = await clients(t, url)
    const lease = await client.lock(name, { ttl: 400, renew: false }).acquire()
    const { signal } = lease
    assert.equal(signal, lease.signal)
    assert.ok(lease.held && !lease.lost && !signal.aborted)
    assert.ok(lease.remaining > 0 && lease.remaining <= 400)
    lease.check()
    const next = await other.lock(name).acquire({ timeout: HANG_TIMEOUT })
    await lost(lease)
    assert.ok(signal.reason instanceof LockLostError)
    assert.match(signal.reason.message, /reached its ttl and wasn't renewed automatically/)
    assert.ok(lease.lost && !lease.held)
    assert.equal(lease.remaining, 0)
    assert.throws(() => lease.check(), LockLostError)
    await assert.rejects(lease.renew(), LockLostError)
    await assert.rejects(lease.release(), LockLostError)
    await next.release()
  },
)

onEach(BACKENDS, 'g2 a renewal takes a ttl, and never shortens a lease', async (t, url, name) => {
  const [client] = await clients(t, url)
  const lease = await client.lock(name, { renew: false }).acquire()
  for (const ttl of [0, 99, -1, Number.NaN, Number.POSITIVE_INFINITY, '600000', { ttl: 500 }]) {
    await assert.rejects(lease.renew(ttl), fencelock.InvalidArgumentError)
  }
  await lease.renew(600_000)
  await lease.renew(100)
  await sleep(150)
  // On ZooKeeper, the guaranteed time ends with the session's.
  assert.ok(url.startsWith('zookeeper') ? lease.held : lease.remaining > 300_000)
  await lease.release()
})

onEach(BACKENDS, 'inspect and list show the holder and who waits', async (t, url, name) => {
  const [client, other] = await clients(t, url)
  const lease = await client.lock(name, { metadata: 'the holder' }).acquire()
  const waiting = other.lock(name, { metadata: 'a waiter' }).acquire({ timeout: HANG_TIMEOUT })
  await waitUntil(async () => (await client.inspect(name)).queue.length === 1)
  const info = await client.inspect(name)
  assert.deepEqual([info.name, info.state, info.owner], [name, 'held', lease.owner])
  assert.deepEqual([info.token, info.metadata], [lease.token, 'the holder'])
  const json = JSON.parse(JSON.stringify(info))
  assert.deepEqual([json.token, json.holders[0].token], [`${lease.token}`, `${lease.token}`])
  // ZooKeeper can't report until when a session holds the lock.
  const known = !url.startsWith('zookeeper')
  assert.ok(known ? info.ttlLeftMs > 0 && info.ttlLeftMs <= 30_000 : info.ttlLeftMs === null)
  assert.equal(info.queue[0].metadata, 'a waiter')
  assert.ok(info.queue[0].waitingMs >= 0)
  assert.ok((await client.list()).some((one) => one.name === name))
  await lease.release()
  await (await waiting).release()
  const free = { state: 'free', owner: null, token: null, ttlLeftMs: null, metadata: null }
  const { state, owner, token, ttlLeftMs, metadata } = await client.inspect(name)
  assert.deepEqual({ state, owner, token, ttlLeftMs, metadata }, free)
})

onEach(
  BACKENDS,
  'g7 a forced close during 20 concurrent calls ends them all',
  { skip: SLOW },
  async (t, url, name) => {
    const client = await connect(url)
    const [other] = await clients(t, url)
    const lease = await client.lock(name).acquire()
    const calls = Array.from({ length: 20 }, (_, n) => {
      if (n % 4 === 0) return client.inspect(name)
      if (n % 4 === 1) return client.lock(`${name}/${n}`).acquire()
      return client.lock(name).acquire()
    })
    const ended = Promise.allSettled(calls)
    const started = performance.now()
    await Promise.all([client.close(), client.close({ force: true })])
    assert.ok(performance.now() - started < 5000)
    for (const { status, reason } of await ended) {
      assert.ok(status === 'fulfilled' || reason instanceof ClosedError, reason)
    }
    assert.ok(client.closed && lease.lost && lease.signal.aborted)
    await assert.rejects(client.lock(name).acquire(), ClosedError)
    await assert.rejects(client.inspect(name), ClosedError)
    await assert.rejects(lease.release(), fencelock.LockLostError)
    await waitUntil(async () => (await other.inspect(name)).state === 'free')
    await emptyQueue(other, name)
  },
)

test('g10 waits are limited whatever the server does', {
  skip: SLOW,
  timeout: 60_000,
}, async (t) => {
  const { url, frozen } = await ownRedis(t)
  const client = await connect(url, { requestTimeout: 700 })
  const lock = client.lock(uniqueName())
  await frozen(async () => {
    const started = performance.now()
    await assert.rejects(lock.tryAcquire(), UnavailableError)
    await assert.rejects(lock.acquire({ timeout: 0 }), fencelock.FencelockError)
    assert.ok(performance.now() - started < 2 * (700 + 50) + MAX_LATENESS)
    const again = performance.now()
    await assert.rejects(lock.acquire({ timeout: 200 }), UnavailableError)
    const took = performance.now() - again
    assert.ok(took >= 700 && took < 700 + 50 + MAX_LATENESS, `${took}`)
  })
  await waitUntil(async () => (await client.inspect(lock.name)).state === 'free')
  await emptyQueue(client, lock.name)
  await client.close()
})

test('g2 a frozen server means lost by the deadline', {
  skip: SLOW,
  timeout: 60_000,
}, async (t) => {
  const { url, frozen } = await ownRedis(t)
  const client = await connect(url)
  const lock = client.lock(uniqueName(), { ttl: 500 })
  const lease = await lock.acquire()
  await frozen(async () => {
    const started = performance.now()
    await lost(lease)
    assert.ok(performance.now() - started < 500 + MAX_LATENESS)
    assert.ok(!lease.held)
    // The release fails without I/O.
    const release = performance.now()
    await assert.rejects(lease.release(), LockLostError)
    assert.ok(performance.now() - release < MAX_LATENESS)
  })
  await lock.using(() => {}, { timeout: HANG_TIMEOUT })
  await client.close()
})

test('g7 a second close waits for the first', { skip: SLOW }, async (t) => {
  const { url } = await ownRedis(t)
  const [client, other] = [await connect(url), await connect(url)]
  for (let number = 0; number < 50; number += 1) await client.lock(`a${number}`).acquire()
  const first = client.close({ force: true })
  await client.close()
  assert.deepEqual(await other.list(), [])
  await first
  await other.close()
})
