// Leader election: the instance that holds the lock leads, and the others wait for it.
//
// Closing the client stops the loop. A waiting instance gets ClosedError, while the leader finishes
// its current piece of work under the lock, and then hands over. In a service that also handles
// requests, connect a separate client for the loop at each start, because a closed client never
// works again.

import { setTimeout as sleep } from 'node:timers/promises'
import { ClosedError, connect, LockLostError, UnavailableError } from 'fencelock'
import { takeOneUnit } from './yours.mjs'

const client = await connect('redis://127.0.0.1/', { lazy: true })
process.once('SIGTERM', () => client.close())

while (!client.closed) {
  try {
    await client.lock('shop/leader', { group: 'leader' }).using(async (lease) => {
      while (lease.held && !client.closed) {
        // Pass `lease.signal` on, so that a loss aborts the work. `check` then tells a loss from
        // other errors.
        await takeOneUnit(lease).finally(() => lease.check())
        await sleep(100)
      }
    })
  } catch (error) {
    if (error instanceof ClosedError) break
    if (!(error instanceof LockLostError || error instanceof UnavailableError)) throw error
    console.warn(`not leading: ${error.message}`)
    await sleep(1000)
  }
}
