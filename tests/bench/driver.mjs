// Operates one library in Node for the benchmark. `driver.py` describes the requests.
//
// usage: driver.mjs URL LIBRARY DATABASE

import assert from 'node:assert'
import { createRequire } from 'node:module'
import { createInterface } from 'node:readline'

const require = createRequire(new URL('../../bindings/node/package.json', import.meta.url))

const [url, library, database] = process.argv.slice(2)
const TTL = 30_000
const PERMITS = 5
const FOR_UPDATE = 'SELECT name FROM stock WHERE name = ANY($1) ORDER BY name FOR UPDATE'

const connect = async () => (await import(process.env.FENCELOCK_BENCH_NODE)).connect(url)
const newRedis = () => new (require('ioredis').Redis)(url)
const newPool = () => new (require('pg').Pool)({ connectionString: database })
const cycle = (lock) => async () => (await lock.acquire()).release()

/**
 * Each library loads its own packages, and is used as its manual shows, with the same ttl. It returns
 * its features, each of which takes the names and returns the operation.
 */
const LIBRARIES = {
  async fencelock() {
    const client = await connect()
    let ticks = 0
    return {
      lock: ([name]) => cycle(client.lock(name)),
      try([name]) {
        const lock = client.lock(name)
        return async () => assert(!(await lock.tryAcquire()))
      },
      reader: ([name]) => cycle(client.lock(name, { shared: true })),
      permit: ([name]) => cycle(client.lock(name, { limit: PERMITS })),
      all: (names) => () => cycle(client.lockAll(names))(),
      tick: (names) => async () => {
        const lock = client.lock(`${names[0]}-${ticks++}`, { minHold: TTL })
        await (await lock.tryAcquire()).release()
      },
      fence(names) {
        const pool = newPool()
        return () => client.lockAll(names).transaction(pool, () => {})
      },
      detach([name]) {
        const lock = client.lock(name)
        return async () => (await client.resume(await (await lock.acquire()).detach())).release()
      },
      inspect: (names) => () => client.inspect(names[0]),
      list: (names) => async () => assert((await client.list()).length >= names.length),
    }
  },

  async 'fencelock-sync'() {
    const client = await connect()
    return {
      lock([name]) {
        const lock = client.lock(name)
        return () => lock.acquireSync().releaseSync()
      },
    }
  },

  'redis-semaphore'() {
    const { Mutex, Semaphore } = require('redis-semaphore')
    const redis = newRedis()
    const options = { lockTimeout: TTL }
    const use = async (lock) => {
      await lock.acquire()
      await lock.release()
    }
    return {
      lock: (names) => () => use(new Mutex(redis, names[0], options)),
      async try([name]) {
        await new Mutex(redis, name, { ...options, refreshInterval: 0 }).acquire()
        // The library sleeps for `retryInterval` after its last attempt too.
        const once = { ...options, acquireAttemptsLimit: 1, retryInterval: 0 }
        return async () => assert(!(await new Mutex(redis, name, once).tryAcquire()))
      },
      permit: (names) => () => use(new Semaphore(redis, names[0], PERMITS, options)),
    }
  },

  redlock() {
    const redlock = new (require('redlock'))([newRedis()], { retryCount: 0 })
    const all = (names) => async () => (await redlock.lock(names, TTL)).unlock()
    return {
      lock: all,
      async try(names) {
        await redlock.lock(names, TTL)
        return () => assert.rejects(redlock.lock(names, TTL), { name: 'LockError' })
      },
      all,
    }
  },

  'for-update'() {
    const pool = newPool()
    return {
      fence: (names) => async () => {
        const db = await pool.connect()
        await db.query('BEGIN')
        assert((await db.query(FOR_UPDATE, [names])).rowCount === names.length)
        await db.query('COMMIT')
        db.release()
      },
    }
  },
}

async function cycles(operation, count) {
  const times = []
  for (let number = 0; number < count; number += 1) {
    const started = process.hrtime.bigint()
    await operation()
    times.push(Number(process.hrtime.bigint() - started))
  }
  return times
}

const features = await LIBRARIES[library]()
let operation
for await (const line of createInterface({ input: process.stdin })) {
  const [request, ...values] = JSON.parse(line)
  if (request === 'prepare') {
    const [feature, name, length] = values
    operation = await features[feature](Array.from({ length }, (_, index) => `${name}-${index}`))
    console.log('null')
  } else {
    console.log(JSON.stringify(await cycles(operation, values[0])))
  }
}
process.exit()
