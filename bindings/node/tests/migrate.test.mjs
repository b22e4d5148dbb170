// Tests of the page on replacing redlock and redis-semaphore: its code runs next to the real
// packages. Each program increments a number that only the lock protects. Two holders at once would
// lose an increment.

import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { Redis } from 'ioredis'
import { Semaphore } from 'redis-semaphore'
import { ConflictError, connect } from '../index.mjs'
import { directory, ownRedis, Program, SLOW, serverUrl, test, uniqueName } from './support.mjs'

const PAGE = readFileSync(new URL('../../../core/docs/migrate/README.md', import.meta.url), 'utf8')
const ROUNDS = 25
const KEY = 'locks:product/123'

const COUNT = `
import { once } from 'node:events'
import { readFile, writeFile } from 'node:fs/promises'
import { setTimeout as sleep } from 'node:timers/promises'
const [file, count] = process.argv.slice(1)
console.log('ready')
await once(process.stdin, 'data')
for (let round = 0; round < Number(count); round += 1) {
  await productLocked(async () => {
    const before = Number(await readFile(file, 'utf8'))
    await sleep(5)
    await writeFile(file, String(before + 1))
  })
  await new Promise(setImmediate)
}
process.exit()
`

const REDLOCK = `
import { Redis } from 'ioredis'
import Redlock from 'redlock'
const servers = ['redis://127.0.0.1:6379']
const clients = servers.map((url) => new Redis(url))
const redlock = new Redlock(clients, { retryCount: -1, retryDelay: 50 })
async function productLocked(work) {
  const held = await redlock.lock('${KEY}', 10_000)
  try {
    return await work()
  } finally {
    await held.unlock()
  }
}
`

const SEMAPHORE = `
import { Redis } from 'ioredis'
import { Mutex } from 'redis-semaphore'
const redis = new Redis('redis://127.0.0.1:6379')
async function productLocked(work) {
  const mutex = new Mutex(redis, '${KEY}', { acquireTimeout: 60_000, lockTimeout: 10_000 })
  await mutex.acquire()
  try {
    return await work()
  } finally {
    await mutex.release()
  }
}
`

const [, NEW] = /^```js\n(.*?)^```$/ms.exec(PAGE)

/**
 * Returns the number of lost increments, with two programs on the old lock and two on the page's.
 */
async function lost(t, replaced, old, page = NEW) {
  const file = join(directory(t), 'counter')
  await writeFile(file, '0')
  const own = { ...replaced, 'product/123': randomUUID() }
  const releases = [old, `${page}\nconst productLocked = (work) => lock.using(work)\n`].map(
    (code) => Object.entries(own).reduce((text, [from, to]) => text.replaceAll(from, to), code),
  )
  const programs = [...releases, ...releases].map(
    (release) => new Program(t, release + COUNT, file, `${ROUNDS}`),
  )
  // All programs start together, so that none finishes before the last one begins.
  for (const program of programs) assert.equal(await program.line(), 'ready')
  for (const { process } of programs) process.stdin.write('go')
  for (const program of programs) await program.end()
  return programs.length * ROUNDS - Number(await readFile(file, 'utf8'))
}

const sharedServer = () => ({ 'redis://127.0.0.1:6379': serverUrl('redis').replace(/\/$/, '') })

test('g1 redlock on one server shares its key', { skip: SLOW, timeout: 60_000 }, async (t) => {
  assert.equal(await lost(t, sharedServer(), REDLOCK), 0)
})

test('g1 redis-semaphore shares its key', { skip: SLOW, timeout: 60_000 }, async (t) => {
  assert.match(PAGE, /Use the prefix `mutex:locks:`/)
  const page = NEW.replace("'locks:'", "'mutex:locks:'")
  assert.equal(await lost(t, sharedServer(), SEMAPHORE, page), 0)
})

test('g1 redlock on several servers shares its key', { skip: SLOW, timeout: 60_000 }, async (t) => {
  const hosts = []
  for (let server = 0; server < 3; server += 1) hosts.push(new URL((await ownRedis(t)).url).host)
  const old = REDLOCK.replace(
    /const servers = .*/,
    `const servers = ${JSON.stringify(hosts.map((host) => `redis://${host}`))}`,
  )
  const page = NEW.replace('redis://127.0.0.1:6379', `redis-quorum://${hosts}`)
  assert.equal(await lost(t, {}, old, page), 0)
})

test('g2 a missed release ends, as it did with redlock', { skip: SLOW }, async (t) => {
  const page = NEW.replace('redis://127.0.0.1:6379', serverUrl('redis'))
    .replace('product/123', randomUUID())
    .replace('maxHold: 60_000', 'maxHold: 500')
  const missRelease = `
globalThis.forgotten = await lock.acquire()
await lock.using(() => console.log('acquired'), { timeout: 5000 })
`
  assert.equal(await new Program(t, page + missRelease).line(), 'acquired')
})

test('a semaphore of redis-semaphore is a conflict', { skip: SLOW }, async (t) => {
  const url = serverUrl('redis')
  const redis = new Redis(url)
  const client = await connect(url, { prefix: 'semaphore:' })
  t.after(() => Promise.all([redis.quit(), client.close()]))
  const name = uniqueName()
  const semaphore = new Semaphore(redis, name, 2)
  await semaphore.acquire()
  await assert.rejects(client.lock(name).tryAcquire(), ConflictError)
  await semaphore.release()
})
