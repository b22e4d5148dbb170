// A scheduled job that meets a stalled server runs late, and only once.

import assert from 'node:assert/strict'
import { connect } from '../index.mjs'
import { ownRedis, pause, SLOW, test } from './support.mjs'

test('a job runs once after a stall', { skip: SLOW }, async (t) => {
  const { url, freeze, thaw } = await ownRedis(t)
  const clients = await Promise.all([connect(url), connect(url), connect(url)])
  async function tick(client) {
    await using lease = await client.lock('nightly', { minHold: 30_000 }).tryAcquire()
    return lease !== null
  }
  await freeze()
  const [runs] = await Promise.all([Promise.all(clients.map(tick)), pause(3000).then(thaw)])
  assert.deepEqual(runs.toSorted(), [false, false, true])
  await Promise.all(clients.map((client) => client.close()))
})
