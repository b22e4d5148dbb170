// The steps of a case, and the objects that they have created so far. The tests of other platforms
// use this folder too, so it imports neither the package nor a library.

import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import { checkError, checkInfo, expect, millis, within } from './values.mjs'

/** Milliseconds after which a step counts as hanging. */
const STEP_TIMEOUT = 30_000

const plain = (value) => value
/** Waits at least `ms` milliseconds. A timer may fire almost 2 ms early. */
const pause = (ms, options) => sleep(ms + 2, undefined, options)

const CONNECT = {
  connect_timeout_ms: ['connectTimeout', millis],
  request_timeout_ms: ['requestTimeout', millis],
  prefix: ['prefix', plain],
  collection: ['collection', plain],
  root: ['root', plain],
  node_layout: ['nodeLayout', plain],
}
const WAIT = { timeout_ms: ['timeout', millis] }

/** Returns the options of a step by their names in this package. */
function given(step, known) {
  const present = Object.entries(known).filter(([key]) => key in step)
  return Object.fromEntries(present.map(([key, [name, read]]) => [name, read(step[key])]))
}

/** Returns the options of a lock. The package rejects one that it doesn't know. */
function lockOptions(step) {
  const name = (key) => key.replace(/_ms$/, '').replace(/_(.)/g, (_, next) => next.toUpperCase())
  const read = (key) => (key.endsWith('_ms') ? millis(step[key]) : step[key])
  return Object.fromEntries(step.options.map((key) => [name(key), read(key)]))
}

export function withQuery(url, query) {
  return `${url}${url.includes('?') ? '&' : '?'}${query}`
}

/**
 * Runs one case. `space` has the `url` of an empty space. On Redis, it also has `server`, with the
 * `prefix` of its keys and a function `send(...words)`.
 */
export async function runCase(fencelock, space, steps) {
  const runner = new CaseRunner(fencelock, space)
  try {
    for (const [index, step] of steps.entries()) {
      await runner.judged(step).catch((cause) => {
        const what = JSON.stringify(step).slice(0, 2000)
        throw new Error(`step ${index + 1}: ${what}: ${cause.message}`, { cause })
      })
    }
  } finally {
    await runner.close()
  }
}

class CaseRunner {
  clients = new Map()
  /** All clients, including those with a reused name. */
  allClients = []
  locks = new Map()
  leases = new Map()
  /** The tokens of all leases, including those that have ended. */
  tokens = new Map()
  detached = new Map()
  waiting = new Map()
  stopwatches = new Map()

  constructor(fencelock, space) {
    this.fencelock = fencelock
    this.space = space
  }

  async close() {
    await Promise.all(this.allClients.map((client) => client.close({ force: true })))
  }

  /** Executes a step and checks its outcome. */
  async judged(step) {
    assert.ok(Object.hasOwn(STEPS, step.do), `unknown step: ${step.do}`)
    try {
      await limited(STEPS[step.do](this, step))
    } catch (error) {
      if (!('error' in step) || !(error instanceof this.fencelock.FencelockError)) throw error
      checkError(step, error)
      return
    }
    assert.ok(!('error' in step), `succeeded, not ${step.error}`)
  }

  async inspect(step) {
    const info = await this.clients.get(step.client).inspect(step.name)
    assert.equal(info.name, step.name)
    return info
  }

  keep(name, lease) {
    this.tokens.set(name, lease.token)
    this.leases.set(name, lease)
  }
}

/** Limits the time of a step. A step that hangs must fail its case, not stop the run. */
async function limited(work) {
  const end = new AbortController()
  const late = sleep(STEP_TIMEOUT, undefined, { signal: end.signal, ref: true }).then(
    () => assert.fail('it hangs'),
    () => {},
  )
  try {
    return await Promise.race([work, late])
  } finally {
    end.abort()
  }
}

async function connect(runner, step) {
  let { url = runner.space.url } = step
  if (url !== null && 'query' in step) url = withQuery(url, step.query)
  if (url !== null && 'credentials' in step) url = url.replace('://', `://${step.credentials}@`)
  const client = await runner.fencelock.connect(url, given(step, CONNECT))
  runner.allClients.push(client)
  runner.clients.set(step.as, client)
}

async function startAcquire(runner, step) {
  const abort = new AbortController()
  const lock = runner.locks.get(step.lock)
  const lease = lock.acquire({ ...given(step, WAIT), signal: abort.signal })
  lease.catch(() => {}) // awaitAcquire checks the error
  runner.waiting.set(step.as, { lease, abort })
}

async function awaitAcquire(runner, step) {
  const { lease } = runner.waiting.get(step.lease)
  runner.waiting.delete(step.lease)
  runner.keep(step.lease, await lease)
}

async function cancelAcquire(runner, step) {
  const { lease, abort } = runner.waiting.get(step.lease)
  runner.waiting.delete(step.lease)
  const reason = new Error('cancelled by the case')
  abort.abort(reason)
  await assert.rejects(lease, (error) => error === reason)
}

async function waitLost(runner, step) {
  const lease = runner.leases.get(step.lease)
  const { signal } = lease
  const end = new AbortController()
  const over = pause('within_ms' in step ? millis(step.within_ms) : STEP_TIMEOUT, end)
  // A lease that was released can't be lost later.
  if (!signal.aborted && lease.held) {
    signal.addEventListener('abort', () => end.abort())
    await over.catch(() => {})
  } else {
    over.catch(() => {})
    end.abort()
  }
  expect(step, lease.signal.aborted)
}

async function redis(runner, step) {
  assert.ok(runner.space.server, 'no server with keys')
  const { send, prefix } = runner.space.server
  await send(step.command, prefix + step.name, ...step.arguments)
}

const lease = (runner, step) => runner.leases.get(step.lease)
const byBytes = (a, b) => Buffer.compare(Buffer.from(a), Buffer.from(b))

/** The steps by their names. */
const STEPS = {
  connect,
  close: (runner, step) => runner.clients.get(step.client).close(),
  force_close: (runner, step) => runner.clients.get(step.client).close({ force: true }),
  lock: async (runner, step) => {
    const client = runner.clients.get(step.client)
    runner.locks.set(step.as, client.lock(step.name, lockOptions(step)))
  },
  lock_all: async (runner, step) => {
    const client = runner.clients.get(step.client)
    runner.locks.set(step.as, client.lockAll(step.names, lockOptions(step)))
  },
  acquire: async (runner, step) =>
    runner.keep(step.as, await runner.locks.get(step.lock).acquire(given(step, WAIT))),
  try_acquire: async (runner, step) => {
    const lease = await runner.locks.get(step.lock).tryAcquire()
    if (lease !== null) runner.keep(step.as, lease)
    expect(step, lease !== null)
  },
  start_acquire: startAcquire,
  await_acquire: awaitAcquire,
  cancel_acquire: cancelAcquire,
  release: (runner, step) => lease(runner, step).release(),
  drop: async (runner, step) => runner.leases.delete(step.lease),
  renew: (runner, step) => lease(runner, step).renew(),
  detach: async (runner, step) => runner.detached.set(step.as, await lease(runner, step).detach()),
  resume: async (runner, step) => {
    const text = step.text ?? runner.detached.get(step.detached)
    runner.keep(step.as, await runner.clients.get(step.client).resume(text))
  },
  check: async (runner, step) => lease(runner, step).check(),
  held: async (runner, step) => expect(step, lease(runner, step).held),
  is_lost: async (runner, step) => expect(step, lease(runner, step).lost),
  wait_lost: waitLost,
  remaining: async (runner, step) =>
    within('remaining', lease(runner, step).remaining, [step.at_least_ms, step.at_most_ms]),
  token: async (runner, step) => {
    const ours = runner.tokens.get(step.lease)
    for (const other of step.greater_than) assert.ok(ours > runner.tokens.get(other), other)
  },
  tokens: async (runner, step) => {
    const { token, tokens } = lease(runner, step)
    assert.deepEqual(Object.keys(tokens), step.names)
    assert.equal(tokens[step.names[0]], token)
  },
  inspect: async (runner, step) =>
    checkInfo(step.shows ?? {}, await runner.inspect(step), runner.tokens),
  wait_until: async (runner, step) => {
    const end = performance.now() + (STEP_TIMEOUT * 2) / 3
    for (;;) {
      const info = await runner.inspect(step)
      try {
        return checkInfo(step.shows, info, runner.tokens)
      } catch (difference) {
        if (performance.now() > end) throw difference
      }
      await sleep(2)
    }
  },
  list: async (runner, step) => {
    const found = await runner.clients.get(step.client).list()
    assert.deepEqual(found.map((info) => info.name).sort(byBytes), step.names)
  },
  force_release: async (runner, step) => {
    const token = 'token' in step ? [runner.tokens.get(step.token) ?? step.token] : []
    expect(step, await runner.clients.get(step.client).forceRelease(step.name, ...token))
  },
  sleep: (_, step) => pause(millis(step.ms)),
  stopwatch: async (runner, step) => runner.stopwatches.set(step.as, performance.now()),
  elapsed: async (runner, step) => {
    const found = performance.now() - runner.stopwatches.get(step.since)
    within('elapsed', found, [step.at_least_ms, step.at_most_ms])
  },
  redis,
}
