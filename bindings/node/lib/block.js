'use strict'

// The state of running transactions. A block is one run of a body, and nested blocks can share one
// transaction. Code finds its block through the asynchronous context.

const { AsyncLocalStorage } = require('node:async_hooks')
const { callSync, warn } = require('./calls.js')
const { UnfencedError } = require('./errors.js')

/**
 * The scope of the running code:
 *
 * - `block` is the innermost block around it, which may have ended.
 * - `beforeCall` and `usedPools` are set while the code belongs to an adapter's `begin`.
 */
const scope = new AsyncLocalStorage()

/** The adapters that have got a warning about an unused transaction. */
const warned = new WeakSet()

/** One database transaction. */
class Transaction {
  /** The leases that have fenced it. */
  leases = new Set()
  /** The leases of its running blocks. A savepoint may have undone a finished block's fence. */
  fenced = []
  /** Functions that release the leases of nested blocks, after the commit or the rollback. */
  releases = []
  /** The error that prevents the commit. */
  failure
  /** True if that error is a refusal, which a library may have wrapped or the body caught. */
  isRefused = false
  /** True once nothing can prevent the commit or the rollback. */
  hasEnded = false
  #fence
  /** Returns the state of a MongoDB session. The core checks the other databases. */
  #sessionState

  constructor(adapter, tx, fence, label) {
    Object.assign(this, { adapter, tx, label })
    this.#fence = fence
    this.#sessionState = adapter.watch?.(tx)
  }

  /** Throws unless a MongoDB session is `new` before its fence, or `open` after it. */
  checkSession(expected) {
    const state = this.#sessionState?.() ?? expected
    if (state === expected) return
    throw this.fail(standardError(this.#fence, state === 'open' ? 'snapshot' : 'autocommit'))
  }

  /** Prevents the commit. Returns the error. */
  fail(error) {
    this.failure ??= error
    return error
  }

  /** Prevents the commit, because the body has tried to work without the fence. */
  refuse(what) {
    if (this.failure === undefined) this.isRefused = true
    return this.fail(new UnfencedError(`${this.label}: ${what}`))
  }

  /** Records that the body or its library has ended the transaction. */
  failAsEnded() {
    if (this.failure === undefined) this.isRefused = true
    return this.fail(standardError(this.#fence, 'ended'))
  }

  throwIfFailed() {
    if (this.#sessionState?.() === 'ended') this.failAsEnded()
    if (this.failure !== undefined) throw this.failure
  }

  async releaseNested() {
    await Promise.all(this.releases.splice(0).map((release) => release()))
  }
}

/** One run of a body. */
class Block {
  isOpen = true
  /** The cursors of pg that the body has opened. */
  cursors = []
  #hasUsedTransaction = false
  /** Resolves when all nested calls so far have ended. */
  #nested = Promise.resolve()
  /** The nested calls that haven't ended. */
  #running = new Set()

  constructor(outer, transaction, names) {
    this.outer = outer
    this.names = names
    this.transaction = transaction
    /** The transactions of this block and of the blocks around it. */
    this.transactions = [...new Set([transaction, ...(outer?.transactions ?? [])])]
  }

  /** Runs the body, and waits for its nested calls. */
  async run(body, lease) {
    const { adapter, tx } = this.transaction
    try {
      // The `await` inside the scope starts a lazy query that the body returns.
      const inScope = async () => await body(adapter.lend(tx, this), lease)
      const result = await scope.run({ block: this }, inScope)
      if (hasUnfinishedWork(result)) {
        throw this.refuse(
          "the body returned a query or a promise that it hasn't awaited. Await it in the body",
        )
      }
      if (this.cursors.some(isOpenCursor)) {
        throw this.refuse('the body left a cursor or a stream open. Read or close it in the body')
      }
      this.#warnIfUnused()
      return result
    } catch (error) {
      throw this.transaction.isRefused ? this.transaction.failure : error
    } finally {
      this.isOpen = false
      // An open cursor blocks its connection, so the rollback would wait forever.
      for (const cursor of this.cursors.filter(isOpenCursor)) cursor.close(() => {})
      await this.#nested
    }
  }

  /**
   * Returns the transaction of the outermost block that has one of the source's names. A lease that
   * has fenced an enclosing transaction has no rival, because it re-enters.
   */
  findRival({ names, lease }) {
    const fenced = this.transactions.flatMap((transaction) => transaction.fenced)
    if (fenced.some((held) => held.lease === lease)) return undefined
    const hasName = names.some((name) => this.names.includes(name))
    return this.outer?.findRival({ names }) ?? (hasName ? this.transaction : undefined)
  }

  /**
   * Runs a nested call, which gets a promise for its turn. Two calls at once would share the lock,
   * and both could sell the last unit.
   */
  nest(call, run) {
    const turn = this.#nested
    const result = run(turn)
    this.#running.add(call)
    this.#nested = Promise.allSettled([turn, result]).then(() => {})
    return result.finally(() => this.#running.delete(call))
  }

  /** Throws unless the caller may use this block's transaction now. */
  checkUse() {
    this.#hasUsedTransaction = true
    if (!this.isOpen) {
      throw this.refuse('the transaction was used after its body had returned. Await each query')
    }
    this.transaction.throwIfFailed()
    // The fence of a nested call may roll back to a savepoint, which would undo this statement.
    const running = scope.getStore()?.block?.#running ?? []
    if ([...running].some(({ adapter }) => adapter.key === this.transaction.adapter.key)) {
      throw this.refuse('the body used its transaction during a nested call. Await that call first')
    }
  }

  refuse(what) {
    return this.transaction.refuse(what)
  }

  /** Warns about the only sign of a forgotten `tx` that an adapter without `pools` gives. */
  #warnIfUnused() {
    const { adapter, label } = this.transaction
    if (this.#hasUsedTransaction || adapter.pools.length > 0 || warned.has(adapter.key)) return
    warned.add(adapter.key)
    warn(
      `${label}: the body didn't use its transaction, and queries outside it have no fence. ` +
        'Add `pools` to the adapter, so that fencelock can reject such queries',
    )
  }
}

function isOpenCursor(cursor) {
  return typeof cursor.close === 'function' && !['done', 'error'].includes(cursor.state)
}

/** Returns true if the value is or directly contains a promise, a lazy query or a stream. */
function hasUnfinishedWork(value) {
  const isUnfinished = (item) =>
    typeof item?.then === 'function' ||
    typeof item?.[Symbol.asyncIterator] === 'function' ||
    (typeof item?.compile === 'function' && typeof item.execute === 'function')
  if (Array.isArray(value)) return value.some(isUnfinished)
  if (value?.constructor !== Object) return isUnfinished(value)
  const properties = Object.values(Object.getOwnPropertyDescriptors(value))
  return properties.some((property) => isUnfinished(property.value))
}

/** Returns one of the core's errors for a failure that this binding has seen. */
function standardError(fence, failure) {
  try {
    callSync(() => fence.throwError(failure))
  } catch (error) {
    return error
  }
}

/** Returns the innermost block around the caller whose body is still running. */
function openBlock() {
  let block = scope.getStore()?.block
  while (block?.isOpen === false) block = block.outer
  return block
}

/** Returns the transactions in whose bodies the caller began, including ended ones. */
function enclosingTransactions() {
  return scope.getStore()?.block?.transactions ?? []
}

/**
 * Runs an adapter's `begin`. `beforeCall` runs before each transaction that its hooks start, and
 * the set `usedPools` collects the pools that it asks for a connection.
 */
function runBegin(outer, { beforeCall, usedPools }, begin) {
  return scope.run({ block: outer, beforeCall, usedPools }, async () => await begin())
}

function recordPoolUse(pool) {
  scope.getStore()?.usedPools?.add(pool)
}

function runBeforeCall() {
  scope.getStore()?.beforeCall?.()
}

/** Runs `work` as if no transaction surrounded it. See index.d.ts next to this file. */
async function outsideTransaction(work) {
  return scope.run(undefined, async () => await work())
}

module.exports = {
  Block,
  Transaction,
  enclosingTransactions,
  openBlock,
  outsideTransaction,
  recordPoolUse,
  runBeforeCall,
  runBegin,
  standardError,
}
