'use strict'

// The entry point of the fence, which is loaded on first use. The core's `Fence` decides on all
// statements and retries. This folder acquires, begins, waits and releases.
//
// A call gets its lease from a source, which stands for a lock or for a lease:
//
// - `names`, `client` and `native` describe the source, and `label` names it in messages.
// - `acquire(timeout, signal)` resolves to the source of a lease, which the code calls `held`.
// - `release(held)` releases that lease if the source has acquired it. It never rejects.
// - Only a lease has `lease`, and only a lock has `subset(names)`.
// - `held.endsWithCall` is true if the fence has acquired that lease, and so will release it.

const check = require('../arguments.js')
const { runInNewTransaction } = require('./attempt.js')
const { blockOf, currentScope } = require('./block.js')
const { join, runNested } = require('./nesting.js')
const { newFence } = require('./statements.js')
const { ISOLATION_LEVELS, adapterFor } = require('./targets.js')

const OPTIONS = {
  timeout: check.number,
  signal: check.signal,
  evictStale: check.flag,
  isolation: check.oneOf(ISOLATION_LEVELS),
  separate: check.flag,
}

/** Runs `body` in a fenced transaction, under a lease from `source`. */
async function transaction(source, target, body, options) {
  const {
    timeout,
    signal,
    evictStale = false,
    isolation,
    separate,
  } = check.options(options, OPTIONS)
  const block = blockOf(target)
  // An adapter may pass itself as `tx`, and then the target says nothing about joining.
  const parent = block?.transaction.adapter.key === target ? undefined : block
  const adapter = parent ? { isolation } : adapterFor(target, isolation)
  if (typeof body !== 'function') check.wrongType(body, 'body', 'a function')
  const fence = newFence(source, timeout, evictStale)
  signal?.throwIfAborted()

  const { enclosing, runInHook } = currentScope()
  const call = { source, adapter, body, signal, evictStale, fence, enclosing, separate }
  if (parent) return join(call, parent)
  const run = enclosing.length === 0 ? runInNewTransaction : runNested
  return runInHook ? runInHook(call, run) : run(call)
}

module.exports = { transaction }
