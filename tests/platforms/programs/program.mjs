// The JavaScript program of the platform tests. tests/README.md describes its commands.

import { readFileSync } from 'node:fs'
import { argv } from 'node:process'
import { runCases } from './cases.mjs'

const [name, command, ...args] = argv.slice(2)
const fencelock = await import(name)

if (command === 'cases') {
  const outcomes = await runCases(fencelock, JSON.parse(readFileSync('cases.json', 'utf8')))
  console.log(outcomes.map((outcome) => JSON.stringify(outcome)).join('\n'))
} else if (command === 'exit') {
  globalThis.kept = await (await fencelock.connect(args[0])).lock(args[1]).acquire()
  console.log(String(kept.token))
} else {
  const { SCENARIOS } = await import('./wasm.mjs')
  console.log(JSON.stringify(await SCENARIOS[command](...args)))
}
