// G10: arguments are checked before any I/O, and errors list the allowed values.

import assert from 'node:assert/strict'
import * as fencelock from '../index.mjs'
import { instrument } from '../lib/opentelemetry.js'
import { backendUrl, HANG_TIMEOUT, test, uniqueName, waitUntil } from './support.mjs'

const { connect, InvalidArgumentError } = fencelock

const invalid = (...parts) => {
  return (error) => {
    assert.ok(error instanceof InvalidArgumentError, error)
    assert.equal(error.code, 'INVALID_ARGUMENT')
    for (const part of parts) assert.ok(error.message.includes(part), error.message)
    return true
  }
}

test('g10 a bad or missing token ends no lease', async () => {
  const client = await connect('memory:')
  const lease = await client.lock('a').acquire()
  const numbers = [0, 0n, -1, -1n, 1.5, Number.NaN, 2 ** 53, 2n ** 64n, 2n ** 64n + lease.token]
  for (const token of [undefined, null, '', 'null', true, {}, [lease.token], ...numbers]) {
    await assert.rejects(client.forceRelease('a', token), invalid('token'))
  }
  await lease.renew()
  const { token } = JSON.parse(JSON.stringify(await client.inspect('a')))
  assert.equal(await client.forceRelease('a', token), true)
  await client.close()
})

test('g10 an argument of a wrong type is rejected, whatever it is', async () => {
  const client = await connect('memory:')
  for (const name of [undefined, null, 7, {}, ['a'], Symbol('a'), Buffer.from('a')]) {
    assert.throws(() => client.lock(name), invalid('name', 'string'))
    await assert.rejects(client.inspect(name), invalid('name'))
    await assert.rejects(client.forceRelease(name), invalid('name'))
  }
  for (const time of ['5', 5n, true, {}, [5], new Date()]) {
    assert.throws(() => client.lock('a', { ttl: time }), invalid('ttl', 'milliseconds'))
    assert.throws(() => client.lock('a', { maxHold: time }), invalid('maxHold'))
    await assert.rejects(client.lock('a').acquire({ timeout: time }), invalid('timeout'))
    assert.throws(() => client.lock('a').acquireSync({ timeout: time }), invalid('timeout'))
    await assert.rejects(connect('memory:', { requestTimeout: time }), invalid('requestTimeout'))
  }
  assert.throws(() => client.lock('a', { renew: 1 }), invalid('renew', 'boolean'))
  assert.throws(() => client.lock('a', { metadata: 1 }), invalid('metadata', 'string'))
  assert.throws(() => client.lock('a', 5), invalid('options', 'object'))
  await assert.rejects(client.lock('a').acquire(500), invalid('options', 'object'))
  await assert.rejects(client.lock('a').acquire({ signal: 1 }), invalid('signal', 'AbortSignal'))
  await assert.rejects(client.lock('a').using(), invalid('function'))
  await assert.rejects(
    client.lock('a').using({ timeout: 5 }, () => {}),
    invalid('function'),
  )
  await assert.rejects(connect({ prefix: 'a' }), invalid('url', 'string'))
  await assert.rejects(connect(new URL('memory:')), invalid('url', 'string'))
  assert.equal((await client.list()).length, 0)
  await client.close()
})

test('g10 several names in lock point to lockAll', async () => {
  const client = await connect('memory:')
  assert.throws(() => client.lock(['a', 'b']), invalid('not an array', '`lockAll`'))
  await client.close()
})

/** Makes objects whose option isn't a property of their own. */
const INDIRECT = {
  inherited: (key, value) => Object.create({ [key]: value }),
  'a getter of a class': (key, value) => {
    class Settings {
      #value = value
      get [key]() {
        return this.#value
      }
    }
    return new Settings()
  },
}

for (const [kind, option] of Object.entries(INDIRECT)) {
  test(`g1 a prefix that is ${kind} takes effect`, async (t) => {
    const [url, name] = [backendUrl(t, 'redis'), uniqueName()]
    const holder = await connect(url, { prefix: 'shop:' })
    const rival = await connect(url, option('prefix', 'shop:'))
    await holder.lock(name).using(async () => {
      assert.equal(await rival.lock(name).tryAcquire(), null)
    })
    await Promise.all([holder.close(), rival.close()])
  })

  test(`a maxHold that is ${kind} takes effect`, async () => {
    const client = await connect('memory:')
    const lease = await client.lock('a', option('maxHold', 100)).acquire()
    await waitUntil(() => !lease.held)
    await client.close()
  })

  test(`a timeout that is ${kind} is checked, and takes effect`, async () => {
    const client = await connect('memory:')
    const lock = client.lock('a', { timeout: HANG_TIMEOUT })
    await lock.using(async () => {
      await assert.rejects(lock.acquire(option('timeout', 7)), /not acquired within 7 ms/)
      await assert.rejects(lock.acquire(option('timeout', '7')), invalid('timeout', 'number'))
    })
    await client.close()
  })
}

test('g10 every call rejects an object whose options it would drop', async () => {
  const client = await connect('memory:')
  const [lock, lease] = [client.lock('a'), await client.lock('b').acquire()]
  const calls = [
    (options) => connect('memory:', options),
    (options) => fencelock.connectSync('memory:', options),
    (options) => client.lock('a', options),
    (options) => client.lockAll(['a'], options),
    (options) => client.close(options),
    (options) => client.closeSync(options),
    (options) => lock.acquire(options),
    (options) => lock.acquireSync(options),
    (options) => lock.tryAcquire(options),
    (options) => lock.tryAcquireSync(options),
    (options) => lock.using(assert.fail, options),
    (options) => lock.transaction({}, assert.fail, options),
    (options) => lease.transaction({}, assert.fail, options),
    (options) => instrument(client, options),
  ]
  class Config {
    #values = { prefix: 'shop:' }
    get(key) {
      return this.#values[key]
    }
  }
  for (const [options, says] of [
    [Promise.resolve({ prefix: 'shop:' }), '`await`'],
    [new Map([['prefix', 'shop:']]), 'Map'],
    [new URLSearchParams('prefix=shop:'), 'URLSearchParams'],
    [new Date(), 'Date'],
    [[], 'Array'],
    [new Config(), 'Config'],
    [Object.create({ prefx: 'shop:' }), 'unknown option prefx'],
  ]) {
    for (const call of calls) await assert.rejects(async () => call(options), invalid(says))
  }
  await assert.rejects(lock.tryAcquire({ timeout: 500 }), invalid('timeout', 'expected none'))
  for (const empty of [{}, Object.create(null), new (class {})()]) client.lock('a', empty)
  await client.close({ force: true })
})

test('g10 a signal in place of the options is rejected', async () => {
  const client = await connect('memory:')
  const lock = client.lock('a')
  const { signal } = new AbortController()
  await assert.rejects(lock.acquire(signal), invalid('{ signal }'))
  await assert.rejects(lock.using(assert.fail, signal), invalid('{ signal }'))
  await assert.rejects(lock.transaction({}, assert.fail, signal), invalid('{ signal }'))
  await client.close()
})

test('g10 an unknown option is rejected', async () => {
  const client = await connect('memory:')
  assert.throws(() => client.lock('a', { TTL: 500 }), invalid('TTL', 'ttl, renew'))
  await assert.rejects(client.lock('a').acquire({ timeoutMs: 5 }), invalid('timeoutMs', 'timeout'))
  const { signal } = new AbortController()
  assert.throws(() => client.lock('a').acquireSync({ signal }), invalid('signal'))
  await assert.rejects(connect('memory:', { ttl: 5 }), invalid('ttl', 'connectTimeout'))
  const ofServers = {
    tlsCa: 'x',
    tlsCert: 'x',
    tlsKey: 'x',
    username: 'x',
    password: 'x',
    passwordFile: 'x',
    sentinelUser: 'x',
    sentinelPassword: 'x',
  }
  for (const [name, value] of Object.entries({ replicas: 1, longestTtl: 5000, ...ofServers })) {
    await assert.rejects(connect('memory:', { [name]: value }), invalid(name.slice(0, 3)))
  }
  await assert.rejects(connect('redis://127.0.0.1:1/', { replicas: 1.5 }), invalid('replicas'))
  await assert.rejects(connect('memory:', { replicas: 'all' }), invalid('replicas', 'auto'))
  await assert.rejects(connect('memory:', { replicas: 'auto' }), invalid('not supported'))
  await assert.rejects(connect('memory:', { restartGrace: 1 }), invalid('restart_grace'))
  await assert.rejects(
    connect('redis://127.0.0.1:1/', { restartGrace: 300_001 }),
    invalid('0 to 5 min'),
  )
  await (await connect('memory:', { restartGrace: 0 })).close()
  const quorum = 'redis-quorum://127.0.0.1:1,127.0.0.1:2,127.0.0.1:3/'
  await assert.rejects(connect(quorum, { longestTtl: 2999 }), invalid('longest_ttl', '3 s to 24 h'))
  const client2 = await connect(quorum, { longestTtl: 5000, lazy: true })
  assert.throws(() => client2.lock('a', { ttl: 5001 }), invalid('ttl', 'longest_ttl'))
  await client2.close()
  await (await connect('redis://127.0.0.1:1/', { lazy: true })).close()
  await client.close()
})

test('g10 undefined and null stand for options that are not given', async () => {
  const client = await connect('memory:', { prefix: undefined, connectTimeout: null })
  const lock = client.lock('a', { ttl: undefined, maxHold: null, renew: undefined })
  for (const none of [undefined, null, {}, { timeout: undefined, signal: undefined }]) {
    await (await lock.acquire(none)).release()
  }
  await client.close()
})

test('g10 without a URL the environment decides, else connect fails', async () => {
  delete process.env.FENCELOCK_URL
  for (const none of [undefined, null]) await assert.rejects(connect(none), invalid('file:'))
  assert.throws(() => fencelock.connectSync(), invalid('FENCELOCK_URL'))
  process.env.FENCELOCK_URL = 'memory:'
  try {
    await (await connect()).close()
  } finally {
    delete process.env.FENCELOCK_URL
  }
})

test('g10 an invalid argument wins over an aborted signal', async () => {
  const client = await connect('memory:')
  const signal = AbortSignal.abort()
  await assert.rejects(client.lock('a').acquire({ timeout: -1, signal }), invalid('timeout'))
  await client.close()
})

test('g10 a constructor names connect', async () => {
  const client = await connect('memory:')
  for (const Kind of [fencelock.Client, fencelock.Lock, fencelock.Lease]) {
    for (const args of [[], ['memory:'], [{ url: 'memory:' }], [client, 'a'], [client.lock('a')]]) {
      assert.throws(() => new Kind(...args), invalid(Kind.name, 'connect(url)'))
    }
  }
  await client.close()
})

test('g10 a lock has up to 100,000 names, and a longer array is not read', async () => {
  const client = await connect('memory:')
  client.lockAll(Array(100_000).fill('a'))
  for (const count of [100_001, 2 ** 32 - 1]) {
    assert.throws(() => client.lockAll(Array(count)), invalid('too many names', 'up to 100000'))
  }
})

test('g10 an error of the binding is short, and keeps its advice', async () => {
  const client = await connect('memory:')
  assert.throws(
    () => client.lock('a', { ['🔒'.repeat(500_000)]: 1 }),
    ({ message }) => message.length <= 3000 && message.isWellFormed() && /expected/.test(message),
  )
})

test('the tokens of many names are only converted once', async () => {
  const lease = await (await connect('memory:')).lockAll(['a', 'b']).acquire()
  assert.equal(lease.tokens, lease.tokens)
  await lease.release()
})
