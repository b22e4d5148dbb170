// The Node process of the test with all languages. See test_one_lock.py.

import { appendFile } from 'node:fs/promises'
import { text } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import { connect } from '../../../bindings/node/index.mjs'

const [url, name, rounds, file, limit, ttl, work] = process.argv.slice(2)
const client = await connect(url)
process.once('SIGTERM', () => client.close())
const holders = limit === '0' ? { shared: true } : { limit: Number(limit) }
const lock = client.lock(name, { ...holders, ttl: Number(ttl) })
console.log('ready')
await text(process.stdin)
for (let round = 0; round < Number(rounds); round++) {
  await lock.using(async (lease) => {
    await appendFile(file, `node ${lease.token}\n`)
    await sleep(Number(work))
    await appendFile(file, `node ${client.closed ? 'closed' : 'end'}\n`)
  })
}
await client.close()
