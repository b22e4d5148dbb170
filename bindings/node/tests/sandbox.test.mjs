// The package in a sandbox like that of Jest, with its own `Symbol`, `Error` and `process.env`.

import assert from 'node:assert/strict'
import { getEventListeners } from 'node:events'
import { readFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { fileURLToPath } from 'node:url'
import { compileFunction, createContext, runInContext } from 'node:vm'
import { backendUrl, test } from './support.mjs'

/** Loads the package into a new sandbox, and connects there. */
async function sandbox(t) {
  const context = createContext({
    ...{ AbortController, DOMException, setTimeout, clearTimeout, setInterval, clearInterval },
    process: Object.create(process, { env: { value: {} }, once: { value() {} } }),
  })
  const modules = new Map()
  function load(from, name) {
    const require = createRequire(from)
    const file = require.resolve(name)
    if (!file.endsWith('.js') || file.endsWith('native.js')) return require(name)
    if (!modules.has(file)) {
      modules.set(file, { exports: {} })
      const options = { filename: file, parsingContext: context }
      const run = compileFunction(readFileSync(file, 'utf8'), ['module', 'require'], options)
      run(modules.get(file), (name) => load(file, name))
    }
    return modules.get(file).exports
  }
  const { connect } = load(fileURLToPath(import.meta.url), '../lib/index.js')
  const client = await connect(backendUrl(t, 'memory'))
  t.after(() => client.close({ force: true }))
  return { client, connect, context }
}

test('sandbox: g7 a call with a signal leaves no lock and no listener', async (t) => {
  const { client } = await sandbox(t)
  const { signal } = new AbortController()
  assert.equal(await client.lock('a').using(() => 1, { signal }), 1)
  const begin = () => Promise.reject(new Error('no database'))
  const target = { dialect: 'postgresql', begin, execute: assert.fail }
  const transaction = client.lock('a').transaction(target, assert.fail, { signal })
  await assert.rejects(transaction, /no database/)
  assert.equal((await client.inspect('a')).state, 'free')
  assert.deepEqual(getEventListeners(signal, 'abort'), [])
})

test('sandbox: g7 using releases and closes', async (t) => {
  const { client, context } = await sandbox(t)
  const source = `async function work(client) {
      await using closing = client
      { await using lease = await client.lock('a').acquire() }
      { using lease = client.lock('a').acquireSync({ timeout: 0 }) }
      return (await client.inspect('a')).state
    }`
  runInContext(source, context)
  assert.deepEqual([await context.work(client), client.closed], ['free', true])
})

test('sandbox: g2 an error of Node itself gets the loss as its cause', async (t) => {
  const { client } = await sandbox(t)
  for (const fail of [() => readFileSync(''), () => AbortSignal.abort().throwIfAborted()]) {
    const work = client.lock('a').using(() => client.forceRelease('a').then(fail))
    await assert.rejects(work, (error) => error.cause?.code === 'LOST')
  }
})

test('sandbox: g1 only its own process.env has the prefix', async (t) => {
  const { connect, context } = await sandbox(t)
  const url = backendUrl(t, 'memory')
  process.env.FENCELOCK_PREFIX = 'outside:'
  t.after(() => delete process.env.FENCELOCK_PREFIX)
  for (const variable of [undefined, 'inside:']) {
    context.process.env.FENCELOCK_PREFIX = variable
    await using holder = await connect(url, { prefix: variable ?? 'fencelock:' })
    await using rival = await connect(url)
    await holder.lock('a').using(async () => assert.equal(await rival.lock('a').tryAcquire(), null))
  }
})

test('sandbox: g10 only its own process.env has the URL', async (t) => {
  const { connect, context } = await sandbox(t)
  process.env.FENCELOCK_URL = 'outside:'
  t.after(() => delete process.env.FENCELOCK_URL)
  await assert.rejects(connect(), /FENCELOCK_URL is empty or not set/)
  context.process.env.FENCELOCK_URL = 'memory:'
  await (await connect()).close()
})
