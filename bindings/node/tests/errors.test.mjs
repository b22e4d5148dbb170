// Each error kind of the core has its class, and a bug in fencelock is one of them.

import assert from 'node:assert/strict'
import { createRequire } from 'node:module'
import * as fencelock from '../index.mjs'
import { test, testHooks } from './support.mjs'

const require = createRequire(import.meta.url)
const { bridge, call, callSync } = require('../lib/calls.js')
const { byCode, fromNative } = require('../lib/errors.js')

const { FencelockError } = fencelock

test('every kind of error has its class', () => {
  const codes = testHooks().errorCodesForTest()
  assert.ok(codes.length >= 11)
  assert.equal(new Set(codes).size, codes.length)
  assert.deepEqual([...byCode.keys()].sort(), codes.sort())
  for (const code of codes) {
    const error = fromNative({ code, message: 'text', cause: 'cause' })
    // Unknown codes become `InternalError`. Only its own code may do so here.
    assert.equal(error instanceof fencelock.InternalError, code === 'INTERNAL')
    assert.ok(error instanceof FencelockError && error instanceof Error)
    assert.deepEqual([error.code, error.message, error.cause.message], [code, 'text', 'cause'])
    assert.ok(
      Object.entries(fencelock).some(
        ([name, kind]) => name === error.name && error.constructor === kind,
      ),
    )
    assert.match(String(error), new RegExp(`^${error.name}: text$`))
    assert.ok(!Object.hasOwn(fromNative({ code, message: 'text' }), 'cause'))
  }
  assert.ok(fromNative({ code: 'NEW', message: 'text' }) instanceof fencelock.InternalError)
  const kinds = Object.values(fencelock).filter((kind) => kind?.prototype instanceof FencelockError)
  assert.deepEqual(new Set(kinds), new Set(byCode.values()))
})

test('a panic in native code is an INTERNAL error, and the process lives', async () => {
  const native = testHooks()
  const fault = { name: 'InternalError', code: 'INTERNAL', message: /asked for by a test/ }
  const warnings = []
  const listen = (warning) => warnings.push(warning.message)
  process.on('warning', listen)
  for (let time = 0; time < 20; time += 1) {
    await assert.rejects(
      call(() => native.panicInCallForTest(bridge(), false)),
      fault,
    )
    assert.throws(() => callSync(() => native.panicInCallForTest(bridge(), true)), fault)
    assert.throws(() => callSync(() => native.panicForTest()), fault)
  }
  const client = await fencelock.connect('memory:')
  assert.equal(await client.lock('a').using(() => 7), 7)
  await client.close()
  process.off('warning', listen)
  for (const warning of warnings) assert.match(warning, /bug in fencelock/)
})

test('the stack of an error shows the awaiting function', async () => {
  const client = await fencelock.connect('memory:')
  const lock = client.lock('a')
  const lease = await lock.acquire()
  async function whoAsks() {
    await lock.acquire({ timeout: 0 })
  }
  const [{ reason }] = await Promise.allSettled([whoAsks()])
  assert.match(reason.stack, /whoAsks/)
  await lease.release()
  await client.close()
})
