// Runs conformance cases in any JavaScript host.

import { once } from 'node:events'
import { connect } from 'node:net'
import { runCase } from './conformance/runner.mjs'

/**
 * Returns the outcome of each case. The cases run one at a time, because they share a thread, and
 * under emulation one case can hold up the timers of another for seconds.
 */
export async function runCases(fencelock, cases) {
  const outcomes = []
  for (const { name, url, server, steps } of cases) {
    const space = { url, server: server && { send: sender(server[0]), prefix: server[1] } }
    const error = await runCase(fencelock, space, steps).catch((error) => error.message)
    outcomes.push({ name, error: error ?? null })
  }
  return outcomes
}

function sender(url) {
  return async (...words) => {
    const { hostname, port } = new URL(url)
    const socket = connect({ host: hostname, port: Number(port) })
    socket.write(`${words.map((word) => JSON.stringify(String(word))).join(' ')}\r\n`)
    const [reply] = await once(socket, 'data')
    socket.destroy()
    if (String(reply).startsWith('-')) throw new Error(String(reply))
  }
}
