// Tests of a process that ends while calls are in flight. It ends quickly and quietly with code 0,
// and releases its leases.

import assert from 'node:assert/strict'
import { fileURLToPath } from 'node:url'
import { connect } from '../index.mjs'
import {
  BACKENDS,
  HANG_TIMEOUT,
  MAX_LATENESS,
  onEach,
  ownRedis,
  Program,
  SHARED,
  SLOW,
  test,
  uniqueName,
  waitUntil,
} from './support.mjs'

const PRELUDE = `
import { setTimeout as sleep } from 'node:timers/promises'
const [url, name] = process.argv.slice(1)
// This is registered before fencelock's handler, so it runs first.
process.once('exit', () => console.log(Date.now()))
const client = await fencelock.connect(url)
const lock = client.lock(name, { ttl: 10_000 })
const queued = async () => {
  while ((await client.inspect(name)).queue.length === 0);
}
`

// The leases are global variables. Otherwise they may be collected, which causes a warning.
const CASES = {
  'a held lease': 'globalThis.lease = await lock.acquire()',
  'a held lease that is watched': `
globalThis.lease = await lock.acquire()
lease.signal.addEventListener('abort', () => console.log('never'))
`,
  'a renewal': `
globalThis.leases = []
for (let n = 0; n < 50; n += 1) {
  leases.push(await client.lock(name + '/' + n, { ttl: 4500 }).acquire())
}
await sleep(1500) // a third of the ttl: the first renewal
leases.push(await lock.acquire())
`,
  'a wait, and process.exit': `
globalThis.lease = await lock.acquire()
for (let n = 0; n < 3; n += 1) lock.acquire().catch(() => console.log('never'))
await queued()
process.exit()
`,
  'process.exit inside a block': 'await lock.using(() => process.exit())',
  'a wait that was aborted': `
globalThis.lease = await lock.acquire()
const abort = new AbortController()
const waiting = lock.acquire({ signal: abort.signal })
await queued()
abort.abort()
await waiting.catch(() => {})
`,
  'use at exit': `
const lease = await lock.acquire()
process.once('exit', () => {
  lease.check()
  lease.releaseSync()
  fencelock.connectSync('memory:').closeSync()
  globalThis.late = lock.acquireSync()
  lock.acquire().catch(() => {})
})
`,
  'a closed client': `
process.removeAllListeners('warning')
globalThis.lease = await lock.acquire()
await client.close()
`,
  'an error that nobody handles, handled at last': `
process.setUncaughtExceptionCaptureCallback(() => process.exit(0))
globalThis.lease = await lock.acquire()
throw new Error('mine')
`,
}

for (const [what, code] of Object.entries(CASES)) {
  onEach(
    SHARED,
    `g7 exit with ${what} is quick, quiet, and releases`,
    { skip: SLOW },
    async (t, url, name) => {
      const client = await connect(url)
      const program = new Program(t, PRELUDE + code, url, name)
      const began = Number(await program.line())
      const took = (await program.end()) - began
      assert.ok(took < 500 + MAX_LATENESS, `${took} ms`)
      // Without the release, the lock would be free only after its ttl of 10 s.
      await waitUntil(async () => {
        const { state, queue } = await client.inspect(name)
        return state === 'free' && queue.length === 0
      }, 5000)
      await client.close()
    },
  )
}

for (const ending of ['', 'process.exit()']) {
  const title = `g13 the exit releases after the last listener${ending && `, with ${ending}`}`
  onEach(SHARED, title, { skip: SLOW }, async (t, url, name) => {
    const code = `
import { execSync } from 'node:child_process'
const [url, name] = process.argv.slice(1)
globalThis.lease = await (await fencelock.connect(url)).lock(name, { ttl: 600_000 }).acquire()
process.once('exit', () => execSync('echo exiting; read line', { stdio: 'inherit' }))
${ending}
`
    const client = await connect(url)
    t.after(() => client.close())
    const program = new Program(t, code, url, name)
    assert.equal(await program.line(), 'exiting')
    assert.equal(await client.lock(name).tryAcquire(), null)
    program.process.stdin.write('\n')
    await program.end()
    await client.lock(name).using(() => {}, { timeout: HANG_TIMEOUT })
  })
}

// On Windows, `process.exit` reaches no exit handler. Neither does a kill, which stands in for it.
for (const [pause, state] of [
  ['await sleep(1)', 'free'],
  ['', 'held'],
]) {
  const title = `g13 as on Windows, an exit ${pause ? 'after' : 'right after'} a new listener`
  onEach(['redis'], `${title} leaves the lock ${state}`, { skip: SLOW }, async (t, url, name) => {
    const code = `
import { writeSync } from 'node:fs'
import { createRequire } from 'node:module'
import { setTimeout as sleep } from 'node:timers/promises'
const [url, name, entry] = process.argv.slice(1)
const require = createRequire(entry)
Object.defineProperty(process, 'platform', { value: 'win32' })
process.reallyExit = () => process.kill(process.pid, 'SIGKILL')
// Two copies of the package, as under Jest, must not compete for the last place.
function load() {
  for (const file of Object.keys(require.cache)) {
    if (file.endsWith('.js') && !file.endsWith('native.js')) delete require.cache[file]
  }
  return require(entry).connect(url)
}
const lease = await (await load()).lock(name, { ttl: 600_000 }).acquire()
await load()
process.on('exit', () => writeSync(1, lease.held + '\\n'))
${pause}
process.exit()
`
    const entry = fileURLToPath(new URL('../lib/index.js', import.meta.url))
    const program = new Program(t, code, url, name, entry)
    assert.equal(await program.line(), 'true')
    assert.equal((await program.ended).signal, 'SIGKILL')
    const client = await connect(url)
    t.after(() => client.close())
    assert.equal((await client.inspect(name)).state, state)
  })
}

test('an import starts nothing', async (t) => {
  const code = `
import { createHook } from 'node:async_hooks'
import { createRequire } from 'node:module'
const require = createRequire(import.meta.url)
for (const file of Object.keys(require.cache)) if (file.endsWith('.js')) delete require.cache[file]
const started = []
createHook({ init: (_, type) => started.push(type) }).enable()
const listeners = process.listenerCount('exit')
require(process.argv[1])
console.log(JSON.stringify(started), process.listenerCount('exit') - listeners)
`
  const program = new Program(t, code, fileURLToPath(new URL('../lib/index.js', import.meta.url)))
  assert.equal(await program.line(), '[] 0')
  await program.end()
})

onEach(BACKENDS, 'only a wait keeps the process alive', { skip: SLOW }, async (t, url, name) => {
  const code = `
const [url, name] = process.argv.slice(1)
const client = await fencelock.connect(url)
const lock = client.lock(name, { ttl: 1000, renew: false })
await lock.acquire()
await lock.acquire() // for a second, until the ttl is over
console.log('got it')
`
  const program = new Program(t, code, url, name)
  assert.equal(await program.line(), 'got it')
  assert.equal((await program.ended).code, 0)
  assert.match(program.errors, /FencelockWarning: lease lost/)
})

test('g2 a loss right before the end still causes a warning', { skip: SLOW }, async (t) => {
  const code = `
const client = await fencelock.connect('memory:')
globalThis.lease = await client.lock('a', { ttl: 150, renew: false }).acquire()
while (!lease.lost); // the event loop never runs again
process.exit()
`
  for (let round = 0; round < 5; round += 1) {
    const program = new Program(t, code)
    assert.equal((await program.ended).code, 0)
    assert.match(program.errors, /FencelockWarning: lease lost/)
  }
})

test('g7 an exit is quick although the server is silent', {
  skip: SLOW,
  timeout: 60_000,
}, async (t) => {
  const { url, frozen } = await ownRedis(t)
  const code = `${PRELUDE}
globalThis.lease = await lock.acquire()
lock.acquire().catch(() => {})
await queued()
console.log('ready')
process.stdin.once('data', () => process.exit())
`
  const program = new Program(t, code, url, uniqueName())
  assert.equal(await program.line(), 'ready')
  await frozen(async () => {
    program.process.stdin.write('go')
    const began = Number(await program.line())
    const took = (await program.end()) - began
    assert.ok(took < 500 + MAX_LATENESS, `${took} ms`)
  })
})

onEach(
  SHARED,
  'g4 a killed holder blocks for its ttl at most',
  { skip: SLOW },
  async (t, url, name) => {
    const code = `
const [url, name] = process.argv.slice(1)
const client = await fencelock.connect(url)
await client.lock(name, { ttl: 500 }).acquire()
process.kill(process.pid, 'SIGKILL')
`
    const client = await connect(url)
    assert.equal((await new Program(t, code, url, name).ended).signal, 'SIGKILL')
    await client.lock(name).using(() => {}, { timeout: 500 + 1000 + MAX_LATENESS })
    await client.close()
  },
)

onEach(
  SHARED,
  'g4 Ctrl-C ends a wait and a blocking wait at once',
  { skip: SLOW },
  async (t, url, name) => {
    const client = await connect(url)
    for (const wait of ['await lock.acquire()', 'lock.acquireSync()']) {
      const lock = client.lock(name)
      const lease = await lock.acquire()
      const code = `
const [url, name] = process.argv.slice(1)
const client = await fencelock.connect(url)
const lock = client.lock(name, { ttl: 500 })
console.log('ready')
${wait}
`
      const program = new Program(t, code, url, name)
      await program.line()
      await waitUntil(async () => (await client.inspect(name)).queue.length === 1)
      const began = performance.now()
      program.process.kill('SIGINT')
      assert.equal((await program.ended).signal, 'SIGINT')
      assert.ok(performance.now() - began < 5000)
      assert.equal(program.errors, '')
      // The killed waiter couldn't withdraw, so the lock passes over it.
      await lease.release()
      await lock.using(() => {}, { timeout: HANG_TIMEOUT })
    }
    await client.close()
  },
)

for (const ending of ['', 'process.exit()']) {
  const name = `g7 the exit logs an outage of the last block ${ending}`
  test(name, { skip: SLOW }, async (t) => {
    const { url, frozen } = await ownRedis(t)
    const code = `
const client = await fencelock.connect(process.argv[1], { requestTimeout: 700 })
await client.lock('a').using(() => {
  console.log('held')
  return new Promise((resolve) => process.stdin.resume().once('end', resolve))
})
${ending}`
    const program = new Program(t, code, url)
    assert.equal(await program.line(), 'held')
    await frozen(async () => {
      program.process.stdin.end()
      assert.equal((await program.ended).code, 0)
    })
    assert.match(program.errors, /the release continues in the background/)
  })
}
