// Runs the cases of tests/conformance, one test for each case and backend. The README there
// describes the cases.

import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { join } from 'node:path'
import { describe } from 'node:test'
import { Redis } from 'ioredis'
import * as fencelock from '../index.mjs'
import { runCase, withQuery } from './conformance/runner.mjs'
import { directory, QUICK, ROOT, serverUrl, test } from './support.mjs'

async function send(...words) {
  const server = new Redis(serverUrl('redis'))
  try {
    await server.call(...words)
  } finally {
    server.disconnect()
  }
}

/** Functions that make an empty space in a backend. All clients of one run share the space. */
const SPACES = {
  memory: () => ({ url: `memory:conformance-${randomUUID()}` }),
  file: (t) => ({ url: `file://${directory(t)}/locks` }),
  redis: () => {
    const server = { send, prefix: `conformance-${randomUUID()}:` }
    return { url: withQuery(serverUrl('redis'), `fl.prefix=${server.prefix}`), server }
  },
  mongodb: () => ({
    url: withQuery(serverUrl('mongodb'), `fl.collection=fencelock.${randomUUID()}`),
  }),
  zookeeper: () => ({
    url: withQuery(serverUrl('zookeeper'), `fl.root=/conformance-${randomUUID()}`),
  }),
}

const cases = join(ROOT, 'tests/conformance/cases.py')
const env = { ...process.env, FENCELOCK_TEST_TIER: QUICK ? 'quick' : 'all' }
const printed = execFileSync(cases, ['node'], { env, maxBuffer: Number.POSITIVE_INFINITY })

// Several cases run at once, because a case mostly waits and has its own space.
describe('conformance', { concurrency: 8 }, () => {
  for (const { name, backend, skip, steps } of JSON.parse(printed)) {
    test(name, { skip: skip ?? false }, async (t) => {
      assert.equal(process.env.FENCELOCK_URL, undefined, 'unset it for these tests')
      await runCase(fencelock, SPACES[backend](t), steps)
    })
  }
})
