// Counts to 1,000 in a file, together with all other programs that take the same lock.
// FENCELOCK_URL says where the lock is kept.

import { existsSync } from 'node:fs'
import { readFile, writeFile } from 'node:fs/promises'
import { setTimeout as sleep } from 'node:timers/promises'
import { connect } from 'fencelock'

const COUNTER = 'counter.txt'

/** Resolves to false once the count is complete. Without a lock, two programs would lose updates. */
async function increment() {
  const count = existsSync(COUNTER) ? Number(await readFile(COUNTER, 'utf8')) : 0
  if (count >= 1000) return false
  await sleep(1) // your work
  await writeFile(COUNTER, String(count + 1))
  return true
}

await using client = await connect()
const lock = client.lock('counter', { timeout: 60_000 }) // milliseconds
let share = 0
// `using` renews the lock until the function has ended, and returns the function's result.
while (await lock.using(increment)) share += 1
console.log(`Node counted ${share}`)
