// Tests of a job that takes a lock: with a lost lock, with the fence, and without a database.
// Node has no rollback fixture, because each fenced call begins its own transaction, so empty your
// tables between tests.

import assert from 'node:assert/strict'
import { mock, test } from 'node:test'
import { connect, LockLostError } from 'fencelock'
import { pool, sellOneUnit } from './yours.mjs'

function checkOut(client, { charge, sell }) {
  return client.lock('product/123').using(async (lease) => {
    await charge()
    await lease.renew() // asks the server, and throws after a loss
    await sell() // commits under the lock
  })
}

test('an overtaken job sells nothing', async (t) => {
  const client = await connect('memory:')
  t.after(() => client.close({ force: true })) // also releases leases that are left behind
  const sell = mock.fn()
  async function letARivalBuy() {
    await client.forceRelease('product/123') // ends the lease at once, as a long pause would
    await checkOut(client, { charge: async () => {}, sell })
  }

  await assert.rejects(checkOut(client, { charge: letARivalBuy, sell }), LockLostError)
  assert.equal(sell.mock.callCount(), 1)
})

function checkOutWithFence(client, { charge, sell }) {
  return client.lock('product/123').using(async (lease) => {
    await charge()
    await lease.transaction(pool, sell)
  })
}

// This test needs the fence's table. Start the rival outside your transactions, because it waits
// for their commit.
test('an overtaken transaction sells nothing', async (t) => {
  const client = await connect('memory:')
  t.after(() => client.close({ force: true }))
  const sell = mock.fn(sellOneUnit)
  async function letARivalBuy() {
    await client.forceRelease('product/123')
    await checkOutWithFence(client, { charge: async () => {}, sell })
  }

  await assert.rejects(checkOutWithFence(client, { charge: letARivalBuy, sell }), LockLostError)
  assert.equal(sell.mock.callCount(), 1)
})

// A mocked pool can't answer the fence's statements, so a test without a database replaces the lock.
test('a job charges before it sells', async () => {
  const steps = []
  const lease = { transaction: (_target, body) => body({}) }
  const client = { lock: () => ({ using: (body) => body(lease) }) }
  await checkOutWithFence(client, {
    charge: () => steps.push('charge'),
    sell: () => steps.push('sell'),
  })
  assert.deepEqual(steps, ['charge', 'sell'])
})
