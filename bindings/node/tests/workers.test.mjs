// Tests of worker_threads. Each worker has its own clients in one process.

import assert from 'node:assert/strict'
import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import { Worker } from 'node:worker_threads'
import { connect } from '../index.mjs'
import {
  BACKENDS,
  backendUrl,
  HANG_TIMEOUT,
  onEach,
  Program,
  SLOW,
  test,
  uniqueName,
  waitUntil,
} from './support.mjs'

const PACKAGE = new URL('../index.mjs', import.meta.url)

/** Starts a worker that runs `code`. The code replies with `say`. */
function start(t, code, ...data) {
  const source = `
import { parentPort, workerData } from 'node:worker_threads'
import * as fencelock from '${PACKAGE}'
const say = (text) => parentPort.postMessage(text)
const [url, name] = workerData
${code}
`
  const url = new URL(`data:text/javascript,${encodeURIComponent(source)}`)
  const worker = new Worker(url, { workerData: data })
  t.after(() => worker.terminate())
  return worker
}

/**
 * Waits for the next message. `once(…)` of node:events would also reject on an error of the worker.
 */
const nextMessage = (worker) => new Promise((resolve) => worker.once('message', resolve))

/** Returns a function that checks that the lock has no holder and no waiters. */
const isFree = (client, name) => async () => {
  const { state, queue } = await client.inspect(name)
  return state === 'free' && queue.length === 0
}

onEach(
  BACKENDS,
  'g1 workers and the main thread exclude each other',
  { skip: SLOW },
  async (t, url, name) => {
    const counter = new Int32Array(new SharedArrayBuffer(8))
    const code = `
const counter = workerData[2]
const client = await fencelock.connect(url)
const lock = client.lock(name)
for (let round = 0; round < 25; round += 1) {
  await lock.using(async () => {
    const before = counter[0] // on purpose not atomic
    await new Promise(setImmediate)
    counter[0] = before + 1
  })
}
say('done')
`
    const workers = [1, 2, 3].map(() => start(t, code, url, name, counter))
    await Promise.all(workers.map(nextMessage))
    assert.equal(counter[0], 75)
    // The clients of a worker don't keep it alive.
    await Promise.all(workers.map((worker) => worker.threadId === -1 || once(worker, 'exit')))
    const client = await connect(url)
    assert.ok(await isFree(client, name)())
    await client.close()
  },
)

onEach(
  BACKENDS,
  'g7 the end of a worker releases its leases',
  { skip: SLOW },
  async (t, url, name) => {
    const client = await connect(url)
    const ends = {
      'it just ends': 'parentPort.unref()',
      'process.exit': 'setImmediate(() => process.exit())',
      'an error': 'setImmediate(() => { throw new Error("mine") })',
    }
    for (const [what, end] of Object.entries(ends)) {
      const code = `
const client = await fencelock.connect(url)
globalThis.lease = await client.lock(name, { ttl: 60_000 }).acquire()
say('held')
${end}
`
      const worker = start(t, code, url, name)
      worker.on('error', () => {})
      assert.equal(await nextMessage(worker), 'held', what)
      await waitUntil(isFree(client, name))
    }
    await client.close()
  },
)

onEach(
  BACKENDS,
  'g7 a terminated worker leaves nothing behind',
  { skip: SLOW },
  async (t, url, name) => {
    const client = await connect(url)
    const code = `
const client = await fencelock.connect(url)
const work = async (n) => {
  for (;;) await client.lock(name + '/' + n % 3, { ttl: 60_000 }).using(() => {})
}
for (let n = 0; n < 10; n += 1) work(n)
say('working')
`
    for (let round = 0; round < 10; round += 1) {
      const worker = start(t, code, url, name)
      await nextMessage(worker)
      await sleep(Math.random() * 20)
      await worker.terminate()
    }
    for (let n = 0; n < 3; n += 1) await waitUntil(isFree(client, `${name}/${n}`))
    await client.close()
  },
)

test('g7 20 workers close their clients during calls', {
  skip: SLOW,
  timeout: 60_000,
}, async (t) => {
  const [url, name] = [`memory:${uniqueName().replace('/', '-')}`, 'a']
  const code = `
const client = await fencelock.connect(url)
const calls = Array.from({ length: 20 }, () => client.lock(name).acquire())
const ended = Promise.allSettled(calls)
await client.inspect(name)
await client.close()
const wrong = (await ended).filter(({ reason }) => reason && reason.code !== 'CLOSED')
say(wrong.length)
`
  const workers = Array.from({ length: 20 }, () => start(t, code, url, name))
  assert.deepEqual(await Promise.all(workers.map(nextMessage)), Array(20).fill(0))
  const client = await connect(url)
  await client.lock(name).using(() => {}, { timeout: HANG_TIMEOUT })
  assert.ok(await isFree(client, name)())
  await client.close()
})

test('g7 the exit of a process with busy workers is quick and quiet', { skip: SLOW }, async (t) => {
  const code = `
import { Worker } from 'node:worker_threads'
const url = '${PACKAGE}'
const source = \`
import * as fencelock from '\${url}'
import { parentPort } from 'node:worker_threads'
const client = await fencelock.connect('memory:shared')
const work = async (n) => {
  for (;;) await client.lock('w' + n % 3).using(() => {})
}
for (let n = 0; n < 10; n += 1) work(n).catch(() => {})
parentPort.postMessage('working')
\`
const module = new URL('data:text/javascript,' + encodeURIComponent(source))
const workers = [1, 2, 3].map(() => new Worker(module))
await Promise.all(workers.map((worker) => new Promise((resolve) => worker.once('message', resolve))))
const client = await fencelock.connect('memory:shared')
await client.lock('mine').acquire()
console.log(Date.now())
process.exit()
`
  for (let round = 0; round < 5; round += 1) {
    const program = new Program(t, code)
    const began = Number(await program.line())
    assert.ok((await program.end()) - began < 1500)
  }
})

test('g7 the exit ends the blocking wait of a worker', { skip: SLOW }, async (t) => {
  const code = `
import { Worker } from 'node:worker_threads'
const source = \`
import * as fencelock from '${PACKAGE}'
fencelock.connectSync('memory:shared').lock('a').acquireSync()
\`
const client = await fencelock.connect('memory:shared')
globalThis.lease = await client.lock('a').acquire()
new Worker(new URL('data:text/javascript,' + encodeURIComponent(source)))
while ((await client.inspect('a')).queue.length === 0);
process.exit()
`
  await new Program(t, code).end()
})

test('g1 a worker reads the URL from its own process.env', async (t) => {
  const url = backendUrl(t, 'memory')
  await (await connect(url)).lock('a').using(async () => {
    const code = `process.env.FENCELOCK_URL = url
say((await (await fencelock.connect()).inspect('a')).state)`
    assert.deepEqual(await once(start(t, code, url), 'message'), ['held'])
  })
})
