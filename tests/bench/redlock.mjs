// A waiter for one name, with npm's redlock on several servers.
//
// usage: redlock.mjs RETRY_DELAY_MS URL...
//
// The program talks like the racers of tests/support/src/racer.rs. It reads `{"tasks":1,"ms":300}`
// and answers with all its leases.

import { createRequire } from 'node:module'
import { createInterface } from 'node:readline'

const require = createRequire(new URL('../../bindings/node/package.json', import.meta.url))
const { Redis } = require('ioredis')
const Redlock = require('redlock')

const [retryDelay, ...urls] = process.argv.slice(2)
const servers = urls.map((url) => new Redis(url))
const redlock = new Redlock(servers, { retryCount: -1, retryDelay: Number(retryDelay) })
await Promise.all(servers.map((server) => server.ping()))
console.log('"ready"')

const now = () => Number(process.hrtime.bigint())

for await (const line of createInterface({ input: process.stdin })) {
  const until = now() + JSON.parse(line).ms * 1e6
  const records = []
  do {
    const asked = now()
    const lease = await redlock.lock('bench/quorum', 30_000)
    const acquired = now()
    await lease.unlock()
    // redlock has no token, but the instants give the same order.
    records.push({ token: acquired, owner: '', asked, acquired, ended: acquired })
  } while (now() < until)
  console.log(JSON.stringify(records))
}
process.exit()
