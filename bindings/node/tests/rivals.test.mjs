// Tests of calls that begin in a body, and need one of its names.

import assert from 'node:assert/strict'
import { connect } from '../index.mjs'
import {
  asOtherCaller,
  event,
  hookedPool,
  notEntered,
  onEachDatabase,
  plainAdapter,
  READ,
  rows,
  SELL,
  shop,
} from './databases.mjs'
import { SLOW, test } from './support.mjs'

const CURES = { name: 'LockTimeoutError', message: /lease\.transaction.*set a timeout/ }
/** A timeout that is never reached. With it, MySQL waits at the fence in slices too. */
const PATIENT = { timeout: 100_000 }

async function buy(connection, pause) {
  const [{ stock }] = await rows(connection, READ)
  await pause()
  if (stock > 0) await connection.query(SELL)
}

const buyAtOnce = (connection) => buy(connection, () => {})

const RIVALS = {
  'the same lock': ({ lock }, target) => lock.transaction(target, buyAtOnce, PATIENT),
  'several names': ({ client, lock }, target) =>
    client.lockAll([lock.name, 'b']).transaction(target, buyAtOnce, PATIENT),
  'a newer lease': ({ lock }, target) =>
    lock.using((lease) => lease.transaction(target, buyAtOnce, PATIENT)),
}

for (const [name, startRival] of Object.entries(RIVALS)) {
  onEachDatabase(`g11: a purchase that a body starts waits at the row: ${name}`, async (found) => {
    const { pool, client, lock, dialect, restock, sold } = found
    for (const asTarget of [(pool) => pool, (pool) => plainAdapter({ pool, dialect })]) {
      await restock()
      // The rival begins a second transaction only after the fence has stopped its first one.
      const wasStopped = event()
      let attempts = 0
      const hooked = hookedPool(pool, () => ++attempts === 3 && wasStopped.resolve())
      const target = asTarget(hooked)
      let rival
      async function pause() {
        await client.forceRelease(lock.name)
        rival = startRival(found, target)
        await Promise.race([wasStopped, rival])
      }
      await lock.transaction(target, (connection) => buy(connection, pause))
      await rival
      assert.equal(await sold(), 1)
    }
  })
}

test("a purchase that a body starts survives the body's rollback", async (t) => {
  const { pool, lock, sold } = await shop(t, 'postgresql')
  let rival
  const body = () => {
    rival = lock.transaction(pool, buyAtOnce, PATIENT)
    throw new RangeError('declined')
  }
  await assert.rejects(lock.transaction(pool, body), RangeError)
  await rival
  assert.equal(await sold(), 1)
})

test('an awaited call ends with its timeout or its signal', async (t) => {
  const { pool, client, lock, sold } = await shop(t, 'postgresql')
  const other = await connect('memory:')
  t.after(() => other.close())
  await lock.transaction(pool, async (connection) => {
    const again = (lock) => lock.transaction(pool, notEntered, { timeout: 10 })
    await assert.rejects(again(lock), CURES)
    await assert.rejects(again(other.lock(lock.name)), CURES)
    await client.lock('b').transaction(connection, () => assert.rejects(again(lock), CURES))
    const aborted = lock.transaction(pool, notEntered, { signal: AbortSignal.timeout(10) })
    await assert.rejects(aborted, { name: 'TimeoutError' })
    await connection.query(SELL)
  })
  assert.equal(await sold(), 1)
})

test('the limit of 5 s only applies to a call in a body that still runs', {
  skip: SLOW,
}, async (t) => {
  const { pool, client, lock } = await shop(t, 'postgresql')
  const lease = await client.lock('b').acquire()
  const patient = []
  await lease.transaction(pool, () => {
    patient.push(client.lock('b').transaction(pool, () => {}))
  })
  await lock.transaction(pool, async () => {
    patient.push(asOtherCaller(() => lock.transaction(pool, () => {})))
    await assert.rejects(lock.transaction(pool, notEntered), CURES)
  })
  await lease.release()
  await Promise.all(patient)
})
