// Tests that every field of the model that all bindings share reaches Node.

import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { fromJson } from '../lib/json.js'
import { test } from './support.mjs'

const read = (path) => readFileSync(new URL(path, import.meta.url), 'utf8')
// The native module writes no space after a colon.
const { lock, stats, guarantee } = fromJson(
  read('../../shared/tests/model.json').replaceAll('": ', '":'),
)

test('tokens are exact BigInts, and other values are unchanged', () => {
  assert.deepEqual([lock.token, lock.holders[0].token], [9007199254740993n, 7n])
  assert.deepEqual([lock.ttlLeftMs, lock.holders[0].ttlLeftMs], [null, 5000000000])
  assert.deepEqual([lock.name, lock.metadata], ['größe/注文/🔒', '{"token":7} \\ \n\t\0'])
  assert.deepEqual(fromJson('{"token":null}'), { token: null })
})

test('the types declare every field', () => {
  const declarations = read('../lib/info.d.ts')
  for (const [name, value] of Object.entries({
    LockInfo: lock,
    HolderInfo: lock.holders[0],
    WaiterInfo: lock.queue[0],
    Stats: stats,
    Bucket: stats.useTime[0],
    Guarantee: guarantee,
  })) {
    const [body] = declarations.match(new RegExp(`^export interface ${name} {.*?^}`, 'ms'))
    assert.deepEqual(body.match(/(?<=^ {2})\w+(?=\??:)/gm), Object.keys(value), name)
  }
})
