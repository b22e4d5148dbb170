// Operates one lock in Node for the benchmark. `driver.py` describes the commands.
//
// usage: driver.mjs URL LOCK

import { createRequire } from 'node:module'
import { createInterface } from 'node:readline'
import { connect } from '../../bindings/node/index.mjs'

const require = createRequire(new URL('../../bindings/node/package.json', import.meta.url))
const { Redis } = require('ioredis')
const { Mutex } = require('redis-semaphore')
const Redlock = require('redlock')

const [url, kind] = process.argv.slice(2)
const TTL = 30_000

const client = await connect(url)
const lock = client.lock('bench/node', { ttl: TTL })
const syncLock = client.lock('bench/node-sync', { ttl: TTL })
const redis = new Redis(url)
const redlock = new Redlock([redis], { retryCount: 0 })

/** Each lock is used as its manual shows, with the same ttl, on an open connection. */
const CYCLES = {
  fencelock: async () => (await lock.acquire()).release(),
  'fencelock-sync': async () => syncLock.acquireSync().releaseSync(),
  'redis-semaphore': async () => {
    const mutex = new Mutex(redis, 'bench/redis-semaphore', { lockTimeout: TTL })
    await mutex.acquire()
    await mutex.release()
  },
  redlock: async () => (await redlock.lock('bench/redlock', TTL)).unlock(),
}

for await (const line of createInterface({ input: process.stdin })) {
  const [command, count] = JSON.parse(line)
  if (command !== 'cycles') throw new Error(`unknown command ${command}`)
  const times = []
  for (let number = 0; number < count; number += 1) {
    const started = process.hrtime.bigint()
    await CYCLES[kind]()
    times.push(Number(process.hrtime.bigint() - started))
  }
  console.log(JSON.stringify(times))
}
redis.disconnect()
await client.close()
