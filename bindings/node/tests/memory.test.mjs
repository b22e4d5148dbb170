// Memory stays flat, and garbage collection doesn't release a lease.

import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { connect } from '../index.mjs'
import { SLOW, test, uniqueName, waitUntil, warningsWith } from './support.mjs'

setFlagsFromString('--expose-gc')
const collect = runInNewContext('gc')

/** The number of cycles in a round. */
const CYCLES = 2000

/** The number of parallel cycles. Single cycles would mostly wait for threads to wake up. */
const AT_ONCE = 10

/** Returns the size of this process in KiB. */
async function resident() {
  for (let time = 0; time < 3; time += 1) {
    collect()
    await new Promise(setImmediate) // lets finalizers run
  }
  return process.memoryUsage.rss() / 1024
}

const CYCLE = {
  'acquire and release': async (lock) => (await lock.acquire()).release(),
  'the blocking form': async (lock) => lock.acquireSync().releaseSync(),
  'the blocking form, with a signal': async (lock) => {
    const lease = lock.acquireSync()
    assert.ok(!lease.signal.aborted)
    lease.releaseSync()
  },
  'using, with a signal each way': (lock) =>
    lock.using(({ signal }) => assert.ok(!signal.aborted), {
      signal: new AbortController().signal,
    }),
}

for (const [what, cycle] of Object.entries(CYCLE)) {
  test(`memory is flat over ${what}`, { skip: SLOW }, async () => {
    const client = await connect('memory:')
    const round = async () => {
      for (let number = 0; number < CYCLES; number += AT_ONCE) {
        const one = (_, nth) => cycle(client.lock(`n/${number + nth}`))
        await Promise.all(Array.from({ length: AT_ONCE }, one))
        if (number % 500 === 0) await new Promise(setImmediate)
      }
      return resident()
    }
    const sizes = []
    // The process first grows to its normal size. A leak of 100 bytes for each cycle grows by
    // 600 KiB in three rounds, each time.
    do {
      assert.ok(sizes.length < 30, `memory grows: ${sizes} KiB`)
      sizes.push(await round())
    } while (sizes.length < 4 || sizes.at(-1) - sizes.at(-4) > 500)
    await client.close()
  })
}

test('g7 a lease that is collected as garbage stays held, and a warning names it', {
  skip: SLOW,
}, async (t) => {
  const client = await connect('memory:')
  const name = uniqueName()
  const warnings = warningsWith(t, name)
  const take = async () => {
    const { signal } = await client.lock(name, { ttl: 3000 }).acquire()
    return signal // the signal doesn't keep the lease
  }
  const signal = await take()
  await waitUntil(async () => {
    await resident()
    return warnings.length > 0
  })
  assert.match(warnings[0].message, /stays held: its lease was dropped.*`lock.using/)
  await sleep(4000)
  assert.equal((await client.inspect(name)).state, 'held')
  assert.ok(!signal.aborted)
  await client.close({ force: true })
})
