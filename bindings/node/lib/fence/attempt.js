'use strict'

// A call with its own transaction: acquire, begin, write the fence, run the body, commit, release.

const { asTask } = require('../caller.js')
const { InvalidArgumentError } = require('../errors.js')
const { Block, runInScope } = require('./block.js')
const { Retry, coreError, reportFailure } = require('./statements.js')
const { newTransaction } = require('./transaction.js')
const { Wait } = require('./wait.js')

/** Runs the call in a new transaction. Begins again before the body if the core says so. */
function runInNewTransaction(call) {
  return asTask(() => runAttempts(call))
}

async function runAttempts(call) {
  const { source, fence, signal } = call
  let held
  let released
  const release = () => {
    if (held !== undefined) released = source.release(held)
    held = undefined
    return released
  }
  try {
    for (;;) {
      held ??= await source.acquire(fence.timeLeft(), signal)
      try {
        return await new Attempt(call, held, release).run()
      } catch (error) {
        if (!(error instanceof Retry)) throw error
        if (error.release) await release()
        await new Wait(signal).sleep(error.delay)
      }
    }
  } finally {
    await release()
  }
}

/** One call of an adapter's `begin`. */
class Attempt {
  #call
  #held
  #release
  #wait
  /** The latest transaction. Some libraries run `work` again after a transient error. */
  #transaction
  /** The outcome of the work in that transaction. The adapter may wrap or drop it. */
  #outcome
  /** True once the caller no longer waits for `begin`. */
  #isOver = false

  constructor(call, held, release) {
    this.#call = call
    this.#held = held
    this.#release = release
    this.#wait = new Wait(call.signal)
  }

  /** Resolves to the body's result after the commit. Rejects with `Retry` to begin again. */
  async run() {
    const { adapter, fence, enclosing, signal, defaultPoolTimeout } = this.#call
    signal?.throwIfAborted()
    const poolTimeout = fence.poolTimeout() ?? defaultPoolTimeout
    this.#wait.limit(poolTimeout, () => coreError(fence, 'poolTimeout'))
    const scope = { enclosing, beforeCall: (source) => this.#releaseForHook(source) }
    const begun = runInScope(scope, () => adapter.begin((tx) => this.#work(tx)))
    try {
      const [end] = await this.#wait.until(Promise.allSettled([begun]))
      return await this.#result(end)
    } catch (error) {
      if (this.#transaction !== undefined) this.#transaction.failure ??= error
      throw error
    } finally {
      this.#isOver = true
      await this.#transaction?.releaseNested()
    }
  }

  /** Returns the call's result, once `begin` has settled. */
  async #result({ status, reason }) {
    const { source, fence } = this.#call
    const transaction = this.#transaction
    this.#isOver = true
    if (transaction === undefined) {
      if (status === 'rejected') {
        reportFailure(fence, reason)
        throw reason
      }
      const what = "the adapter's begin must call work, and return the promise of the transaction"
      throw new InvalidArgumentError(`${source.label}: ${what}`)
    }
    if (!transaction.isFinishing) {
      transaction.failure ??= coreError(fence, 'ended')
      await Promise.allSettled([this.#outcome])
      throw transaction.failure
    }
    const result = await this.#outcome
    if (status === 'rejected') throw reason
    return result
  }

  /** Runs inside the adapter's transaction. A rejection makes the adapter roll back. */
  async #work(tx) {
    if (this.#isOver) throw new Error('fencelock no longer waits for this transaction')
    this.#wait.limit(undefined)
    const earlier = this.#transaction
    const transaction = newTransaction(this.#call.adapter, tx)
    this.#transaction = transaction
    this.#outcome = this.#runFenced(transaction, earlier)
    try {
      return await this.#outcome
    } catch (error) {
      if (error !== transaction.failure) throw error
      // The library must not see an error of the fence, or it might retry without a limit.
      throw new Error('fencelock rolls this transaction back')
    }
  }

  async #runFenced(transaction, earlier) {
    const { adapter, fence, signal } = this.#call
    const fail = (error) => transaction.fail(error)
    try {
      await earlier?.releaseNested()
      await transaction.write(fence, this.#held, adapter.start, signal).catch(fail)
      signal?.throwIfAborted()
      this.#wait.stop()
      const result = await new Block(this.#call, transaction, [this.#held.lease]).run()
      await transaction.verify(fence).catch(fail)
      return result
    } finally {
      transaction.isFinishing = true
    }
  }

  /** Frees the locks for an after-commit hook that needs one, because `begin` awaits the hook. */
  #releaseForHook(source) {
    const transaction = this.#transaction
    if (this.#isOver || !transaction?.isFinishing) return
    if (source.lease !== undefined || transaction.holding(source).length === 0) return
    this.#release()
    transaction.releaseNested()
  }
}

module.exports = { runInNewTransaction }
