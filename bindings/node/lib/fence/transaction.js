'use strict'

const { InvalidArgumentError, LockTimeoutError } = require('../errors.js')
const { Retry, coreError, runProcedure } = require('./statements.js')

/** One database transaction, which nested calls can share. `tx` is the library's object. */
class Transaction {
  /** Functions that finish the fences and release the leases of nested calls, at the very end. */
  releases = []
  /** The error that prevents the commit. */
  failure
  /** True once only the commit or the rollback is left. */
  isFinishing = false
  /** The first source of each lease that has fenced this transaction, which shows its owner. */
  #held = new Map()

  constructor(adapter, tx) {
    this.adapter = adapter
    this.tx = tx
  }

  /** Writes the fence of one lease. Resolves to the number of statements that failed on the way. */
  async write(fence, held, start, signal) {
    const throwIfStopped = () => {
      signal?.throwIfAborted()
      this.throwIfFailed()
    }
    if (!this.#held.has(held.lease)) this.#held.set(held.lease, held)
    this.releases.push(() => fence.finish())
    const first = () => fence.write(held.native, this.adapter.dialect, start)
    const failures = await runProcedure(fence, first, this, throwIfStopped)
    throwIfStopped()
    return failures
  }

  /** Throws unless the fence is still in place after a body. */
  async verify(fence) {
    this.throwIfFailed()
    await runProcedure(fence, () => fence.verify(), this)
    this.throwIfFailed()
  }

  /** Prevents the commit, and throws the error. */
  fail(error) {
    this.failure ??= error
    throw error
  }

  throwIfFailed() {
    if (this.failure !== undefined) throw this.failure
  }

  /** Returns the sources of this transaction's leases that have one of the source's names. */
  holding(source) {
    return [...this.#held.values()].filter((held) => shareName(held, source))
  }

  async runReleases() {
    await Promise.all(this.releases.splice(0).map((release) => release()))
  }
}

/** A transaction of MongoDB. That server doesn't report its state, so the session must. */
class MongoTransaction extends Transaction {
  #number

  async write(fence, held, start, signal) {
    if (!this.tx?.inTransaction?.()) throw coreError(fence, 'autocommit')
    this.#number = this.tx.serverSession.txnNumber
    const failures = await super.write(fence, held, start, signal).catch((error) => {
      // An old snapshot also causes a write conflict, but no retry would help.
      if (error instanceof Retry || error instanceof LockTimeoutError) this.#checkBegun(held)
      throw error
    })
    this.#checkBegun(held)
    this.#number = this.tx.serverSession.txnNumber
    return failures
  }

  async verify(fence) {
    this.#checkOpen(fence)
    await super.verify(fence)
    this.#checkOpen(fence)
  }

  /** Throws unless the fence was the transaction's first command, which advances the number. */
  #checkBegun({ label }) {
    if (this.tx.serverSession.txnNumber !== this.#number) return
    throw new InvalidArgumentError(
      `${label}: the fence wasn't the first command of the transaction, so its snapshot may be ` +
        "older than the lock. Start a new transaction in the adapter's begin, and pass the " +
        'session on in execute',
    )
  }

  #checkOpen(fence) {
    if (this.tx.inTransaction() && this.tx.serverSession.txnNumber === this.#number) return
    throw coreError(fence, 'ended')
  }
}

function newTransaction(adapter, tx) {
  const Kind = adapter.dialect === 'mongodb' ? MongoTransaction : Transaction
  return new Kind(adapter, tx)
}

function shareName(one, other) {
  const others = new Set(other.names)
  return one.names.some((name) => others.has(name))
}

module.exports = { newTransaction, shareName }
