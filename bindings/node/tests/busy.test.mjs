// A busy event loop doesn't stop renewals. A stopped process notices its loss as soon as it
// continues.

import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import { connect, LockLostError } from '../index.mjs'
import {
  BACKENDS,
  backendUrl,
  busy,
  HANG_TIMEOUT,
  lost,
  onEach,
  Program,
  SHARED,
  SLOW,
  serverUrl,
  stop,
  test,
  uniqueName,
  waitUntil,
  warningsWith,
} from './support.mjs'

// This is long enough for a server on this busy machine to reply in time.
const TTL = 3000
const BUSY = 1.25 * TTL

test('g2 a busy event loop does not stop renewals', { skip: SLOW, timeout: 120_000 }, async (t) => {
  const name = uniqueName()
  // All backends have a lease at the same time, so one busy loop tests them all.
  const urls = BACKENDS.map((backend) => backendUrl(t, backend))
  const clients = await Promise.all(urls.map((url) => connect(url)))
  const others = await Promise.all(urls.map((url) => connect(url)))
  const locks = clients.map((client) => client.lock(name, { ttl: TTL }))
  // The replies arrive while the event loop can't read them.
  const acquiring = locks.map((lock) => lock.acquire())
  busy(BUSY)
  const leases = await Promise.all(acquiring)
  assert.ok(leases.every((lease) => lease.held && !lease.signal.aborted))
  // One native call that blocks and never returns to the event loop.
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, BUSY)
  assert.ok(leases.every((lease) => lease.held))
  for (const [index, lease] of leases.entries()) {
    assert.equal((await others[index].inspect(name)).owner, lease.owner)
    lease.check()
    await lease.release()
  }
  const blocking = locks.map((lock) => lock.acquireSync())
  for (const other of others) assert.equal(other.lock(name).tryAcquireSync(), null)
  busy(BUSY)
  assert.ok(blocking.every((lease) => lease.held))
  for (const lease of blocking) lease.releaseSync()
  await Promise.all([...clients, ...others].map((client) => client.close()))
})

test('the event loop reads the replies to its calls and wakes no other thread', {
  skip: SLOW,
}, async (t) => {
  const code = `
const client = await fencelock.connect(process.argv[1])
const lock = client.lock(process.argv[2])
const rounds = []
for (let round = 0; round < 20; round++) {
  const { voluntaryContextSwitches: before } = process.resourceUsage()
  for (let i = 0; i < 100; i++) await (await lock.acquire()).release()
  rounds.push(process.resourceUsage().voluntaryContextSwitches - before)
}
console.log(Math.min(...rounds))
await client.close()
`
  const program = new Program(t, code, serverUrl('redis'), uniqueName())
  const switches = Number(await program.line())
  // The process waits once for each of the two replies. When the engine read them, it took 440. It
  // still does that if the server is slow, so only the best round counts.
  assert.ok(switches < 300, `${switches}`)
})

test("a lease's signal wakes no other thread", {
  skip: process.platform !== 'linux' && 'reads /proc',
}, async (t) => {
  const code = `
const { readdirSync, readFileSync } = await import('node:fs')
const { setTimeout: sleep } = await import('node:timers/promises')
function engineSwitches() {
  const status = (id) => readFileSync('/proc/self/task/' + id + '/status', 'utf8')
  const engine = readdirSync('/proc/self/task').map(status).find((text) => /^Name:\\sfencelock$/m.test(text))
  return Number(/^voluntary_ctxt_switches:\\s(\\d+)/m.exec(engine)[1])
}
const lock = (await fencelock.connect('memory:')).lock('a')
const cycle = () => lock.using(({ signal }) => sleep(15, undefined, { signal }))
for (let i = 0; i < 10; i++) await cycle()
const before = engineSwitches()
for (let i = 0; i < 40; i++) await cycle()
console.log(engineSwitches() - before)
`
  const switches = Number(await new Program(t, code).line())
  // If the engine watched the lease, it would wake up at least once in each cycle.
  assert.ok(switches < 20, `${switches}`)
})

test('g2 a loss aborts its signal right after another lease has ended', async () => {
  const client = await connect('memory:')
  const released = client.lock('a').acquireSync()
  const expiring = client.lock('b', { ttl: 200, renew: false }).acquireSync()
  const loss = lost(expiring)
  const { signal } = released
  released.releaseSync()
  await loss
  assert.ok(!signal.aborted)
  await client.close()
})

test('g2 a loss shows although the event loop was blocked', { skip: SLOW }, async () => {
  const client = await connect('memory:')
  const lease = await client.lock('a', { ttl: 200, renew: false }).acquire()
  assert.ok(!lease.signal.aborted)
  busy(250)
  assert.ok(lease.lost && !lease.held)
  assert.ok(lease.signal.aborted)
  await client.close()
})

test('g2 a loss and its warning, which come together, both arrive', { skip: SLOW }, async (t) => {
  const warnings = warningsWith(t, 'lease lost (lock="together/')
  const client = await connect('memory:')
  const take = async (_, number) => {
    const options = { ttl: 200 + number, renew: false } // the leases end one after the other
    const lease = await client.lock(`together/${number}`, options).acquire()
    return lost(lease)
  }
  await Promise.all(Array.from({ length: 400 }, take))
  await waitUntil(() => warnings.length === 400)
  await client.close()
})

test('g2 a listener that throws does not lose the results of calls', { skip: SLOW }, async (t) => {
  const code = `
process.setUncaughtExceptionCaptureCallback((error) => console.log(error.message))
const client = await fencelock.connect('memory:')
const lease = await client.lock('a', { ttl: 150, renew: false }).acquire()
lease.signal.addEventListener('abort', () => { throw new Error('mine') })
const keep = setInterval(() => {}, 1000)
lease.signal.addEventListener('abort', async () => {
  console.log(await client.lock('a').using(() => 'goes on'))
  clearInterval(keep)
})
`
  const program = new Program(t, code)
  const lines = [await program.line(), await program.line()]
  assert.deepEqual(lines.sort(), ['goes on', 'mine'])
  const { code: ended } = await program.ended
  assert.equal(ended, 0)
})

onEach(
  SHARED,
  'g2 a stopped process says lost first thing',
  { skip: SLOW },
  async (t, url, name) => {
    const code = `
const [url, name] = process.argv.slice(1)
const client = await fencelock.connect(url)
const lease = await client.lock(name, { ttl: 500 }).acquire()
let before = performance.now()
console.log(String(lease.token))
for (;;) {
  const now = performance.now()
  if (now - before > 1000) break
  before = now
}
// The very first check after the pause.
console.log(lease.held, lease.lost, lease.signal.aborted)
await lease.release().catch((error) => console.log(error.code))
`
    const client = await connect(url)
    const program = new Program(t, code, url, name)
    const token = BigInt(await program.line())
    stop(program.process)
    const started = performance.now()
    const lease = await client.lock(name).acquire({ timeout: HANG_TIMEOUT })
    assert.ok(lease.token > token)
    await sleep(Math.max(0, 1250 - (performance.now() - started)))
    program.process.kill('SIGCONT')
    assert.equal(await program.line(), 'false true true')
    assert.equal(await program.line(), 'LOST')
    assert.equal((await program.ended).code, 0)
    assert.match(program.errors, /FencelockWarning: lease lost/)
    assert.ok(lease.held)
    await lease.release()
    await client.close()
  },
)

onEach(
  SHARED,
  'a body that knows nothing of its loss is told at the end',
  { skip: SLOW },
  async (_, url, name) => {
    const client = await connect(url)
    const lock = client.lock(name, { ttl: 300, renew: false })
    await assert.rejects(
      lock.using(() => busy(400)),
      LockLostError,
    )
    await client.close()
  },
)
