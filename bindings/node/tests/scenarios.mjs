// Runs the seven scenarios that every target of the fence must pass.
//
// A shop is one target on one database, with one unit in stock:
//
// - `target` goes to `lock.transaction`. `hooked(hook)` is a target that first awaits the hook.
// - `read`, `sell`, `commit` and `fail` take the body's transaction. `fail` makes an error in it.
// - `inOpenTransaction(work)` calls `work` with an open transaction, and a target that uses it.
// - `restock` and `product` write and read the stock from outside. `close` ends the shop.

import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { connect, FencelockError } from '../index.mjs'
import { event } from './databases.mjs'
import { MAX_LATENESS, QUICK } from './support.mjs'

/** A timeout that is never reached. With it, MySQL waits at the fence in slices too. */
const PATIENT = { timeout: 100_000 }

/** Returns the outcome of a scenario: the unit is sold once, unless this function names an error. */
function expectedOutcome(scenario, { dialect, target, pool }) {
  switch (scenario) {
    case 'Commit inside':
      return dialect === 'sqlite' ? "driver's error" : 'UNFENCED'
    case 'Caught failure inside':
      return ['postgresql', 'mongodb'].includes(dialect) ? 'UNFENCED' : 'sold once'
    case 'Open transaction':
      if (dialect === 'sqlite') return 'n/a'
      // An adapter's transaction at READ COMMITTED has no old snapshot.
      return dialect === 'postgresql' && target !== pool ? 'sold once' : 'INVALID_ARGUMENT'
    case 'Frozen holder':
      return 'TIMEOUT'
    default:
      return 'sold once'
  }
}

function buy(shop, lock, { target = shop.target, before, pause, options = PATIENT } = {}) {
  async function body(tx) {
    await before?.(tx)
    const stock = await shop.read(tx)
    await pause?.()
    if (stock > 0) await shop.sell(tx)
  }
  return lock.transaction(target, body, options)
}

/** Starts a purchase, and waits until it has read the stock or has failed. */
async function pausedBuyer(shop, lock, before) {
  const [hasRead, resumed] = [event(), event()]
  const pause = () => hasRead.resolve() ?? resumed
  const purchase = buy(shop, lock, { before, pause })
  await Promise.race([hasRead, Promise.allSettled([purchase])])
  return () => resumed.resolve() ?? purchase
}

/** Lets B try to buy while A is paused without its lock. */
async function overtake({ shop, client }, first, before) {
  const resume = await pausedBuyer(shop, first, before)
  await client.forceRelease('y')
  // B begins a second transaction only after the fence has stopped its first one.
  const wasStopped = event()
  let attempts = 0
  const target = shop.hooked(() => ++attempts === 2 && wasStopped.resolve())
  const second = buy(shop, client.lock('y'), { target })
  await Promise.race([wasStopped, second])
  await resume().finally(() => second)
}

const SCENARIOS = {
  async 'Overtaken before the fence'({ shop, client }) {
    const [hasLock, resumed] = [event(), event()]
    let attempts = 0
    const target = shop.hooked(() => ++attempts === 1 && (hasLock.resolve() ?? resumed))
    const first = buy(shop, client.lock('y'), { target })
    await hasLock
    await client.forceRelease('y')
    await buy(shop, client.lock('y')).finally(resumed.resolve)
    await first
    assert.equal(attempts, 2, 'the fence must reject the first attempt')
  },

  'Paused after the read': (test) => overtake(test, test.client.lock('y')),

  'Commit inside': (test) => overtake(test, test.client.lock('y'), test.shop.commit),

  async 'Caught failure inside'({ shop, client }) {
    await client.lock('y').transaction(shop.target, async (tx) => {
      await shop.sell(tx)
      await assert.rejects(async () => shop.fail(tx))
    })
  },

  async 'Open transaction'({ shop, client }) {
    await shop.inOpenTransaction(async (tx, target) => {
      await shop.read(tx)
      await buy(shop, client.lock('y'))
      await buy(shop, client.lock('y'), { target, options: { timeout: 0 } })
    })
  },

  'Two names': (test) => overtake(test, test.client.lockAll(['x', 'y'])),

  async 'Frozen holder'({ shop, client }) {
    const resume = await pausedBuyer(shop, client.lock('y'))
    await client.forceRelease('y')
    const started = performance.now()
    try {
      await buy(shop, client.lock('y'), { options: { timeout: 1000 } })
    } finally {
      const waited = performance.now() - started
      await resume()
      // MySQL's last slice may begin just before the timeout.
      assert.ok(waited >= 990 && (QUICK || waited < 2000 + MAX_LATENESS), `waited ${waited} ms`)
    }
  },
}

/** The tokens of `memory:` are microseconds, so the fence rows of earlier scenarios are lower. */
async function prepare(t, shop) {
  const client = await connect(`memory:${randomUUID()}`)
  t.after(() => client.close({ force: true }))
  await shop.restock()
  return { shop, client }
}

async function outcome(scenario, test) {
  try {
    await SCENARIOS[scenario](test)
  } catch (error) {
    if (error instanceof assert.AssertionError) throw error
    if (!(error instanceof FencelockError)) return ["driver's error", error]
    return [error.code, error]
  }
  const { sold } = await test.shop.product()
  return [sold === 1 ? 'sold once' : `sold ${sold} times`]
}

/** Runs all scenarios of one shop, as subtests. */
export async function runScenarios(t, shop) {
  for (const scenario of Object.keys(SCENARIOS)) {
    const expected = expectedOutcome(scenario, shop)
    await t.test(`g11: ${scenario}: ${expected}`, async (t) => {
      if (expected === 'n/a') {
        return assert.deepEqual([scenario, shop.inOpenTransaction], ['Open transaction', undefined])
      }
      const [found, error] = await outcome(scenario, await prepare(t, shop))
      assert.equal(found, expected, error?.stack)
      // Only a body that has committed by itself can oversell, and its error says so.
      if (!/may have been committed/.test(error?.message))
        assert.ok((await shop.product()).sold <= 1)
    })
  }
  if (['sqlite', 'mongodb'].includes(shop.dialect)) return
  await t.test('evictStale ends the transaction of a frozen holder', async (t) => {
    const { client } = await prepare(t, shop)
    const resume = await pausedBuyer(shop, client.lock('y'))
    await client.forceRelease('y')
    try {
      await buy(shop, client.lock('y'), { options: { timeout: 20_000, evictStale: true } })
    } finally {
      await assert.rejects(resume())
    }
    assert.equal((await shop.product()).sold, 1)
  })
}
