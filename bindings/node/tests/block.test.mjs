// Tests of the errors that `using` and the disposers throw at the end of a block.

import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import { defer, lastValueFrom } from 'rxjs'
import {
  connect,
  LockLostError,
  LockTimeoutError,
  UnavailableError,
  UnfencedError,
} from '../index.mjs'
import {
  BACKENDS,
  HANG_TIMEOUT,
  lost,
  onEach,
  ownRedis,
  SLOW,
  test,
  uniqueName,
  waitUntil,
  warningsWith,
} from './support.mjs'

const SHORT = { ttl: 200, renew: false }

onEach(BACKENDS, 'g7 using releases and gives what the body gives', async (_, url, name) => {
  await using client = await connect(url)
  const lock = client.lock(name)
  assert.equal(await lock.using(() => 7), 7)
  assert.equal(await lock.using(async ({ held }) => held), true)
  assert.equal((await client.inspect(name)).state, 'free')
})

onEach(['memory'], 'using rejects a generator, but no other iterable', async (_, url, name) => {
  await using client = await connect(url)
  const lock = client.lock(name)
  for (const rows of [function* () {}, async function* () {}]) {
    for (const body of [rows, () => rows(), async () => rows()]) {
      await assert.rejects(lock.using(body), { code: 'INVALID_ARGUMENT', message: /generator/ })
      assert.equal((await client.inspect(name)).state, 'free')
    }
  }
  for (const result of [null, [1], new Set([1]).values(), { next() {} }, new ReadableStream()]) {
    assert.equal(await lock.using(() => result), result)
  }
})

onEach(['memory'], 'using rejects an Observable, but no lookalike', async (_, url, name) => {
  await using client = await connect(url)
  const lock = client.lock(name)
  const work = (lease) => defer(async () => lease.held)
  const rejection = { code: 'INVALID_ARGUMENT', message: /Observable.*lastValueFrom.* from\(/ }
  for (const body of [work, async (lease) => work(lease)]) {
    await assert.rejects(lock.using(body), rejection)
    assert.equal((await client.inspect(name)).state, 'free')
  }
  assert.equal(await lock.using((lease) => lastValueFrom(work(lease))), true)

  const proxy = (get) => new Proxy({}, { get: (_, key) => (key === 'then' ? undefined : get()) })
  const [mock, strict] = [proxy(() => () => {}), proxy(() => assert.fail('an unknown key'))]
  for (const result of [mock, strict, { subscribe() {} }, { undefined: 1 }, 'text']) {
    assert.ok((await lock.using(() => result)) === result)
  }

  // A polyfill of the symbol changes the key of the libraries that are loaded after it.
  Symbol.observable = Symbol('observable')
  try {
    const polyfilled = () => ({ [Symbol.observable]() {} })
    for (const body of [polyfilled, work]) await assert.rejects(lock.using(body), rejection)
  } finally {
    delete Symbol.observable
  }
})

onEach(BACKENDS, 'g7 the error of a body goes on, and the lock is free', async (_, url, name) => {
  await using client = await connect(url)
  const lock = client.lock(name)
  for (const thrown of [new Error('mine'), new TypeError('mine'), 'a text', undefined, null]) {
    const bodies = [() => Promise.reject(thrown), () => fail(thrown)]
    for (const body of bodies) {
      const [found] = await Promise.allSettled([lock.using(body)])
      assert.deepEqual([found.status, found.reason], ['rejected', thrown])
    }
    assert.equal(thrown?.cause, undefined)
  }
  assert.equal((await client.inspect(name)).state, 'free')
})

function fail(thrown) {
  throw thrown
}

test('g7 the body does not run when the lock was not obtained', async () => {
  await using client = await connect('memory:')
  const lock = client.lock('a')
  const lease = await lock.acquire()
  const body = () => assert.fail('it ran')
  await assert.rejects(lock.using(body, { timeout: 20 }), LockTimeoutError)
  await assert.rejects(lock.using(body, { timeout: 0 }), LockTimeoutError)
  const signal = AbortSignal.timeout(20)
  await assert.rejects(lock.using(body, { signal }), { name: 'TimeoutError' })
  await lease.release()
})

onEach(BACKENDS, 'g2 a lost lease is told, with the error of the body', async (_, url, name) => {
  await using client = await connect(url)
  const lock = client.lock(name, SHORT)
  await assert.rejects(lock.using(lost, { timeout: HANG_TIMEOUT }), LockLostError)

  const first = new Error('first')
  const mine = new Error('mine', { cause: first })
  const throwing = async (lease) => {
    await lost(lease)
    throw mine
  }
  const [{ reason }] = await Promise.allSettled([lock.using(throwing, { timeout: HANG_TIMEOUT })])
  assert.equal(reason, mine)
  assert.equal(reason.cause, first)
  assert.ok(first.cause instanceof LockLostError)

  // If the body throws the loss itself, nothing is attached to the error.
  const knowing = async (lease) => {
    await lost(lease)
    lease.signal.throwIfAborted()
  }
  const [{ reason: told }] = await Promise.allSettled([
    lock.using(knowing, { timeout: HANG_TIMEOUT }),
  ])
  assert.ok(told instanceof LockLostError)
  assert.equal(told.cause, undefined)
})

test('g2 of two nested blocks whose leases are lost, the outer loss is attached to the inner', async () => {
  await using client = await connect('memory:')
  const inner = async (outerLease) => {
    await client.lock('inner', SHORT).using(lost, { timeout: HANG_TIMEOUT })
    assert.fail(outerLease.name)
  }
  const outer = client.lock('outer', SHORT).using(inner, { timeout: HANG_TIMEOUT })
  const [{ reason }] = await Promise.allSettled([outer])
  assert.ok(reason instanceof LockLostError)
  assert.match(reason.message, /"inner"/)
  assert.match(reason.cause.message, /"outer"/)
})

test('g2 a body that failed because of the loss rejects with the loss', async () => {
  await using client = await connect('memory:')
  const wait = ({ signal }) => sleep(HANG_TIMEOUT, null, { signal })
  const wrap = (cause) => fail(new Error('mine', { cause }))
  for (const work of [
    wait,
    (lease) => wait(lease).catch(wrap),
    (lease) => client.lock('inner').using(() => wait(lease)),
  ]) {
    let signal
    const body = (lease) => {
      signal = lease.signal
      return work(lease)
    }
    await assert.rejects(client.lock('a', SHORT).using(body), (error) => error === signal.reason)
  }
  const checking = (lease) =>
    lost(lease)
      .then(() => lease.check())
      .catch(wrap)
  await assert.rejects(client.lock('a', SHORT).using(checking), LockLostError)
})

test('g2 a loss hides no error that has another reason', async () => {
  await using client = await connect('memory:')
  const [outer, inner] = [client.lock('outer', SHORT), client.lock('inner', SHORT)]
  const foreign = new Error('mine', { cause: new LockLostError('another lock') })
  const held = client.lock('a').using(() => fail(foreign))
  await assert.rejects(held, (error) => error === foreign)

  const mine = new Error('mine')
  const both = (one) =>
    inner.using((two) => Promise.all([one, two].map(lost)).then(() => fail(mine)))
  await assert.rejects(outer.using(both), (error) => error === mine)

  const signal = AbortSignal.abort()
  const aborted = (lease) => lost(lease).then(() => sleep(1, null, { signal }))
  await assert.rejects(outer.using(aborted), { name: 'AbortError' })

  const unfenced = async (lease) => {
    await lost(lease)
    throw new UnfencedError('do not retry', { cause: lease.signal.reason })
  }
  await assert.rejects(outer.using(unfenced), UnfencedError)
})

test('g2 a thrown value that cannot have a cause propagates unchanged', async () => {
  await using client = await connect('memory:')
  const circle = new Error('circle')
  circle.cause = new Error('other', { cause: circle })
  const closed = Object.preventExtensions(new Error('closed'))
  for (const thrown of ['a text', null, circle, closed, Object.freeze({})]) {
    const throwing = async (lease) => {
      await lost(lease)
      throw thrown
    }
    const [{ reason }] = await Promise.allSettled([client.lock('a', SHORT).using(throwing)])
    assert.equal(reason, thrown)
  }
})

test('g2 disposers throw what leaving a block throws', async () => {
  await using client = await connect('memory:')
  const lease = await client.lock('a').acquire()
  await lease[Symbol.asyncDispose]()
  await lease[Symbol.asyncDispose]()
  client.lock('a').acquireSync()[Symbol.dispose]()

  const short = await client.lock('a', SHORT).acquire()
  await lost(short)
  await assert.rejects(short[Symbol.asyncDispose](), LockLostError)
  assert.throws(() => short[Symbol.dispose](), LockLostError)

  // Closing the client has released the lease.
  const open = await client.lock('a').acquire()
  await client.close()
  await open[Symbol.asyncDispose]()
  open[Symbol.dispose]()
})

// Blocks as users write them.
async function leave(lock, body) {
  await using lease = await lock.acquire()
  return await body(lease)
}
async function leaveOrSkip(lock, body) {
  await using lease = await lock.tryAcquire()
  if (lease === null) return 'skipped'
  return await body(lease)
}
function leaveSync(lock, body) {
  using lease = lock.acquireSync()
  return body(lease)
}
async function leaveClient(connecting) {
  await using client = await connecting
  return client
}

onEach(BACKENDS, 'g7 `await using` and `using` release at the end', async (_, url, name) => {
  const client = await connect(url)
  const lock = client.lock(name)
  assert.equal(await leave(lock, async ({ held }) => held), true)
  assert.equal((await client.inspect(name)).state, 'free')
  assert.equal(
    leaveSync(lock, ({ held }) => held),
    true,
  )
  assert.equal((await client.inspect(name)).state, 'free')
  const mine = new Error('mine')
  await assert.rejects(
    leave(lock, () => fail(mine)),
    (error) => error === mine,
  )
  assert.throws(
    () => leaveSync(lock, () => fail(mine)),
    (error) => error === mine,
  )
  assert.equal((await client.inspect(name)).state, 'free')
  assert.ok((await leaveClient(client)).closed)
})

test('g1 `await using` covers the work with `return await` and a check for null', async () => {
  await using client = await connect('memory:')
  const lock = client.lock('a')
  await leaveOrSkip(lock, async (lease) => {
    assert.equal(await leaveOrSkip(lock, () => 'entered'), 'skipped')
    assert.ok(lease.held)
  })
})

test('g2 `await using` reports a loss together with the error of the block', async () => {
  const client = await connect('memory:')
  const lock = client.lock('a', SHORT)
  await assert.rejects(leave(lock, lost), LockLostError)
  const mine = new Error('mine')
  const throwing = async (lease) => {
    await lost(lease)
    throw mine
  }
  await assert.rejects(leave(lock, throwing), (error) => {
    assert.ok(error instanceof SuppressedError)
    assert.ok(error.error instanceof LockLostError)
    assert.equal(error.suppressed, mine)
    return true
  })
  await client.close()
})

test('g7 leaving never throws UnavailableError; an explicit release does', {
  skip: SLOW,
}, async (t) => {
  const { url, freeze, thaw } = await ownRedis(t)
  const client = await connect(url, { requestTimeout: 700 })
  const lock = client.lock(uniqueName(), { ttl: 20_000 })
  const warnings = warningsWith(t, 'continues in the background')
  const body = async () => {
    await freeze()
    return 7
  }
  assert.equal(await lock.using(body), 7)
  await thaw()
  await waitUntil(() => warnings.length > 0)
  assert.equal(warnings[0].name, 'FencelockWarning')

  const lease = await lock.acquire({ timeout: HANG_TIMEOUT })
  await freeze()
  setTimeout(thaw, 1500)
  await lease.release() // outlasts a short outage

  const short = await client.lock(lock.name, { ttl: 2000 }).acquire()
  await freeze()
  await assert.rejects(short.release(), UnavailableError)
  await thaw()
  await waitUntil(async () => (await client.inspect(lock.name)).state === 'free')
  await assert.rejects(short.release(), LockLostError) // asks the backend again
  await client.close()
})

test('g2 the reason of a signal names the cause, even if the signal is read late', async () => {
  await using client = await connect('memory:')
  for (const isEarly of [true, false]) {
    const lease = await client.lock('cause').acquire()
    const aborted = isEarly && lost(lease)
    await client.forceRelease('cause')
    await aborted
    const { message } = lease.signal.reason
    assert.match(message, /^lock "cause": the lease is lost because the server no longer has it/)
    assert.throws(() => lease.check(), { name: 'LockLostError', message })
  }
})

test('g1: a lease that a restart has lost keeps its lock until its block ends', async (t) => {
  const { url, redis, restart } = await ownRedis(t)
  redis.on('error', () => {}) // ioredis reconnects by itself
  const client = await connect(url)
  t.after(() => client.close())
  const exists = async () => (await redis.exists('fencelock:a')) === 1
  let isKept = false
  const body = async (lease) => {
    await restart()
    await waitUntil(async () => lease.signal.aborted && (await exists()))
    const rival = await connect(url)
    isKept = !(await rival.lock('a').tryAcquire())
    await rival.close()
  }
  await assert.rejects(client.lock('a', { ttl: 600_000 }).using(body), LockLostError)
  assert.ok(isKept)
  await waitUntil(async () => !(await exists()))
})
