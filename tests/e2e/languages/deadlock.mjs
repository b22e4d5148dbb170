// Half of many deadlocks. Holds `b0`, `b1` and so on, and then requests `a0`, `a1` and so on. See
// test_deadlocks.py.

import { once } from 'node:events'
import { connect } from '../../../bindings/node/index.mjs'

const [url, count] = process.argv.slice(2)
const client = await connect(url)
const numbers = Array.from({ length: Number(count) }, (_, number) => number)
const begin = once(process.stdin, 'end')
process.stdin.resume()
let held = 0
const cycles = numbers.map((number) =>
  client.lock(`b${number}`).using(async () => {
    held += 1
    if (held === numbers.length) console.log('held')
    await begin
    await client.lock(`a${number}`).using(() => {})
  }),
)
await Promise.all(cycles)
await client.close()
