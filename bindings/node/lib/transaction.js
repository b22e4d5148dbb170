'use strict'

// Transactions that exclude other holders until the commit. The core's `Fence` decides on all
// statements, retries and errors. This module acquires, begins, waits and releases.
//
// A call gets its lease from a source, which lock.js or lease.js makes:
//
// - `label` names the lock for messages, and `names` lists its names.
// - `fence(timeout, evictStale)` returns a native `Fence`.
// - `acquire(timeout, signal)` resolves to the source of a lease, which also has `lease`, `native`
//   and `client`.
// - `release(held)` releases that lease if the source has acquired it. It never rejects.
// - `split(held)` divides the source's names into `reused`, the leases in `held` that
//   have some of them, and `rest`, a source for the others.

const { addAbortListener } = require('node:events')
const check = require('./arguments.js')
const { ISOLATION_LEVELS, adapterFor } = require('./adapters.js')
const blocks = require('./block.js')
const { asTask } = require('./caller.js')
const { InvalidArgumentError, LockTimeoutError, UnfencedError, fromNative } = require('./errors.js')
const { Retry, reportFailure, runProcedure } = require('./statements.js')

const { Block, Transaction } = blocks

const OPTIONS = {
  timeout: check.number,
  signal: check.signal,
  evictStale: check.flag,
  isolation: check.oneOf(ISOLATION_LEVELS),
}

/**
 * Milliseconds for which a call without a timeout waits for an enclosing transaction. That
 * transaction may be waiting for the call.
 */
const ENCLOSED_TIMEOUT = 5000
/** The longest delay of a timer in Node, in milliseconds. */
const LONGEST_TIMER = 2 ** 31 - 1

/** Runs `body` in a fenced transaction, under a lease from `source`. */
async function transaction(source, target, body, options) {
  const { timeout, signal, evictStale = false, isolation } = check.options(options, OPTIONS)
  const adapter = adapterFor(target, isolation)
  if (typeof body !== 'function') check.wrongType(body, 'body', 'a function')
  const fence = source.fence(timeout, evictStale)
  signal?.throwIfAborted()
  blocks.runBeforeCall()
  const outer = blocks.openBlock()
  const call = { source, adapter, body, signal, evictStale, fence, outer }
  if (outer === undefined) return runAlone(call)
  const rival = outer.findRival(source)
  if (rival !== undefined) return runAsRival(call, rival)
  return outer.nest(call, (turn) => runNested(call, turn))
}

/** Runs a call that shares nothing with the blocks around it. */
function runAlone(call) {
  const alone = { ...call, outer: undefined }
  return asTask(() => runInNewTransaction(alone, call.source, call.fence, []))
}

/**
 * Runs a call that needs a name of an enclosing block. An event handler or a timer looks the same
 * as an awaited call, so a re-entry could oversell. The call waits instead, but not forever.
 */
async function runAsRival(call, enclosing) {
  const { source, fence, signal } = call
  const cures =
    'The call began in the body of a transaction that has this name. To join that transaction, ' +
    "call lease.transaction on the body's lease. To wait for it, wrap the call in " +
    "outsideTransaction, and don't await it in the body"
  const abort = new AbortController()
  const listener = signal && addAbortListener(signal, () => abort.abort(signal.reason))
  const giveUp = () => {
    const message = `${source.label}: not acquired within ${ENCLOSED_TIMEOUT / 1000} s`
    if (!enclosing.hasEnded) abort.abort(fromNative({ code: 'TIMEOUT', message }))
  }
  const timer = fence.timeLeft() === null ? setTimeout(giveUp, ENCLOSED_TIMEOUT) : undefined
  let hasBegun = false
  const body = (tx, lease) => {
    hasBegun = true
    clearTimeout(timer)
    return call.body(tx, lease)
  }
  try {
    return await runAlone({ ...call, body, signal: abort.signal })
  } catch (error) {
    if (hasBegun || enclosing.hasEnded || !(error instanceof LockTimeoutError)) throw error
    throw Object.assign(new LockTimeoutError(`${error.message}. ${cures}`), error)
  } finally {
    clearTimeout(timer)
    listener?.[Symbol.dispose]()
  }
}

async function runNested(call, turn) {
  const { source, adapter, outer } = call
  await waitForTurn(call, turn)
  const { reused, rest } = source.split([
    ...new Set(outer.transactions.flatMap(({ leases }) => [...leases])),
  ])
  const shared = outer.transactions.find((other) => other.adapter.key === adapter.key)
  if (shared !== undefined) return runJoined(call, shared, reused, rest)
  const usesPool = (other) => other.adapter.pools.some((pool) => adapter.pools.includes(pool))
  const samePool = outer.transactions.find(usesPool)
  if (samePool !== undefined) {
    throw samePool.refuse(
      'a nested call uses the same pool through another target. Pass the same object to both calls',
    )
  }
  if (rest !== undefined) return runInNewTransaction(call, rest, newFence(call, rest), reused)
  const [first, ...others] = reused
  return runInNewTransaction(call, first, newFence(call, first, ENCLOSED_TIMEOUT), others)
}

async function waitForTurn({ source, fence, signal }, turn) {
  const what = 'not acquired in time; an earlier nested call of the same block is still running'
  const wait = new Wait(signal)
  wait.limit(fence.timeLeft(), () =>
    fromNative({ code: 'TIMEOUT', message: `${source.label}: ${what}` }),
  )
  await wait.until(turn)
}

/** Returns a fence for a part of the call's names, with the time that the call has left. */
function newFence({ fence, evictStale }, source, defaultTimeout) {
  return source.fence(fence.timeLeft() ?? defaultTimeout, evictStale)
}

/** Runs the body in the transaction of an enclosing block. */
async function runJoined(call, transaction, reused, rest) {
  const { source, adapter, body, signal, outer } = call
  transaction.throwIfFailed()
  if (adapter.isolation !== undefined && adapter.isolation !== transaction.adapter.isolation) {
    const what = "a nested call can't change the isolation level. Choose it in the outer call"
    throw new InvalidArgumentError(`${source.label}: ${what}`)
  }
  const unfenced = reused.filter((held) => !transaction.fenced.includes(held))
  const depth = transaction.fenced.length
  const fences = []
  let held = reused[0]
  if (rest !== undefined || unfenced.length > 0) await checkJoin(call, transaction)
  if (rest !== undefined) {
    const fence = newFence(call, rest)
    held = await rest.acquire(fence.timeLeft(), signal)
    transaction.releases.push(() => rest.release(held))
    await raise(call, fence, held, transaction, 'joined')
    fences.push(fence)
  }
  fences.push(...(await raiseReused(call, unfenced, transaction, 'joined')))
  try {
    const result = await new Block(outer, transaction, source.names).run(body, held.lease)
    for (const fence of fences.reverse()) await verify(fence, transaction)
    transaction.throwIfFailed()
    return result
  } catch (cause) {
    const what =
      "a nested call failed, and its writes can't be undone alone. Let its error end the outer body"
    transaction.fail(new UnfencedError(`${source.label}: ${what}`, { cause }))
    throw cause
  } finally {
    transaction.fenced.length = depth
  }
}

/** Throws unless the transaction will see the writes of a further name's earlier holders. */
async function checkJoin(call, transaction) {
  const { dialect, isolation } = transaction.adapter
  if (isolation === 'read committed') return // MySQL only reports the level of the session
  const fence = newFence(call, call.source)
  try {
    await runProcedure(fence, () => fence.checkJoin(dialect), transaction)
  } catch (error) {
    if (!(error instanceof InvalidArgumentError)) throw error
    throw new InvalidArgumentError(`${error.message}. Or take all names at once, with lockAll`)
  }
}

/** Fences the transaction with one lease. After a failure, the transaction can't commit. */
async function raise({ signal }, fence, held, transaction, start) {
  const { adapter, fenced } = transaction
  const checkStop = () => {
    signal?.throwIfAborted()
    transaction.throwIfFailed()
  }
  try {
    const first = () => fence.raise(held.native, adapter.dialect, start, fenced.length)
    await runProcedure(fence, first, transaction, checkStop)
    checkStop()
  } catch (error) {
    throw transaction.fail(error)
  }
  fenced.push(held)
  transaction.leases.add(held)
}

/** Fences the transaction with leases of other blocks. Returns their fences. */
async function raiseReused(call, reused, transaction, start) {
  const fences = []
  for (const held of reused) {
    const fence = newFence(call, held, ENCLOSED_TIMEOUT)
    await raise(call, fence, held, transaction, start)
    fences.push(fence)
  }
  return fences
}

/** Throws unless the fence is still in place after a body. */
async function verify(fence, transaction) {
  transaction.throwIfFailed()
  await runProcedure(fence, () => fence.verify(), transaction).catch((error) =>
    transaction.fail(error),
  )
  transaction.throwIfFailed()
}

/** Acquires a lease and runs the body in its own transaction. Begins again if the core says so. */
async function runInNewTransaction(call, source, fence, reused) {
  let held
  let released
  const release = () => {
    if (held !== undefined) released = source.release(held)
    held = undefined
    return released
  }
  try {
    for (;;) {
      held ??= await source.acquire(fence.timeLeft(), call.signal)
      try {
        return await new Attempt(call, fence, held, reused, release).run()
      } catch (error) {
        if (!(error instanceof Retry)) throw error
        if (error.release) await release()
        await new Wait(call.signal).sleep(error.delay)
      }
    }
  } finally {
    await release()
  }
}

/** One call of an adapter's `begin`. */
class Attempt {
  #call
  #fence
  #held
  #reused
  #release
  #wait
  /** The latest transaction. Some libraries run `work` again after a transient error. */
  #transaction
  /** The outcome of the work in that transaction. The adapter may wrap or drop it. */
  #outcome
  /** True once the caller no longer waits for `begin`. */
  #isOver = false
  /** The pools that `begin` has asked for a connection. */
  #usedPools = new Set()

  constructor(call, fence, held, reused, release) {
    this.#call = call
    this.#fence = fence
    this.#held = held
    this.#reused = reused
    this.#release = release
    this.#wait = new Wait(call.signal)
  }

  /** Resolves to the body's result after the commit. Rejects with `Retry` to begin again. */
  async run() {
    const { adapter, outer, signal } = this.#call
    signal?.throwIfAborted()
    const fence = this.#fence
    this.#wait.limit(fence.poolTimeout(), () => blocks.standardError(fence, 'poolTimeout'))
    const begin = () => adapter.begin((tx) => this.#work(tx))
    const context = { beforeCall: () => this.#releaseForHook(), usedPools: this.#usedPools }
    const begun = blocks.runBegin(outer, context, begin)
    try {
      const [end] = await this.#wait.until(Promise.allSettled([begun]))
      return await this.#result(end)
    } catch (error) {
      throw this.#transaction?.fail(error) ?? error
    } finally {
      this.#isOver = true
      await this.#transaction?.releaseNested()
    }
  }

  async #result({ status, reason }) {
    const hasFailed = status === 'rejected'
    this.#isOver = true
    if (this.#transaction === undefined) {
      if (hasFailed) {
        reportFailure(this.#fence, reason)
        throw reason
      }
      const what = "the adapter's begin must call work, and return the promise of the transaction"
      throw new InvalidArgumentError(`${this.#call.source.label}: ${what}`)
    }
    if (!this.#transaction.hasEnded) this.#transaction.failAsEnded()
    const result = await this.#outcome
    if (hasFailed) throw reason
    return result
  }

  /** Runs inside the adapter's transaction. A rejection makes the adapter roll back. */
  async #work(tx) {
    if (this.#isOver) throw new Error('fencelock no longer waits for this transaction')
    this.#wait.limit(undefined)
    const { adapter, source } = this.#call
    const earlier = this.#transaction
    const transaction = new Transaction(adapter, tx, this.#fence, source.label)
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
    const { source, adapter, body, outer } = this.#call
    const fence = this.#fence
    try {
      await earlier?.releaseNested()
      this.#checkPools()
      transaction.checkSession('new')
      await raise(this.#call, fence, this.#held, transaction, adapter.start)
      transaction.checkSession('open')
      await raiseReused(this.#call, this.#reused, transaction, 'late')
      transaction.throwIfFailed()
      this.#wait.stop()
      const result = await new Block(outer, transaction, source.names).run(body, this.#held.lease)
      await verify(fence, transaction)
      return result
    } finally {
      transaction.hasEnded = true
    }
  }

  /**
   * Throws unless `begin` has used one of the adapter's pools. Wrong pools would hide a forgotten
   * `tx`, and a retry would roll back the earlier writes of a transaction that was already open.
   */
  #checkPools() {
    const { adapter, source } = this.#call
    // A client of SQLite has no method that hands out connections.
    if (adapter.start === 'own' || adapter.dialect === 'sqlite') return
    if (adapter.pools.length === 0 || adapter.pools.some((pool) => this.#usedPools.has(pool)))
      return
    throw new InvalidArgumentError(
      `${source.label}: the adapter's begin took no connection from its pools. Begin a new ` +
        'transaction there, and list the pool that your library uses (see recipes/node-orms.md)',
    )
  }

  /** Frees the locks for an after-commit hook that needs them, because `begin` awaits the hook. */
  #releaseForHook() {
    if (this.#isOver || !this.#transaction?.hasEnded) return
    this.#release()
    this.#transaction.releaseNested()
  }
}

/** A wait that a signal or a time limit can end. */
class Wait {
  #signal
  #listener
  #timer
  #reject

  constructor(signal) {
    this.#signal = signal
  }

  /** Sets or removes the time limit, in milliseconds. */
  limit(timeout, makeError) {
    clearTimeout(this.#timer)
    if (typeof timeout !== 'number' || timeout > LONGEST_TIMER) return
    this.#timer = setTimeout(() => this.#reject(makeError()), timeout)
  }

  /** Resolves like the promise, unless the signal or the limit comes first. */
  until(promise) {
    return new Promise((resolve, reject) => {
      this.#reject = reject
      const signal = this.#signal
      if (signal) this.#listener = addAbortListener(signal, () => reject(signal.reason))
      promise.then(resolve, reject)
    }).finally(() => this.stop())
  }

  sleep(delay) {
    const over = new Promise((resolve) => {
      this.#timer = setTimeout(resolve, delay)
    })
    return this.until(over)
  }

  /** Makes the signal and the limit ineffective. */
  stop() {
    clearTimeout(this.#timer)
    this.#listener?.[Symbol.dispose]()
  }
}

module.exports = { transaction }
