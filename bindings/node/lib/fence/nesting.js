'use strict'

// A call that begins in the body of another call. It joins that transaction if it passes the body's
// `tx`, or uses the body's lease on the same target.
//
// A lock never re-enters, because an event handler or a timer looks the same as an awaited call.
// Such a call gets its own transaction and waits for the lock, but not forever.

const { InvalidArgumentError, UnfencedError } = require('../errors.js')
const { runInNewTransaction } = require('./attempt.js')
const { Block } = require('./block.js')
const { coreError, newFence, runProcedure } = require('./statements.js')
const { shareName } = require('./transaction.js')
const { NESTED_TIMEOUT, Wait, runWithLimit, timedOut } = require('./wait.js')

const HINT =
  'The call began in the body of a transaction that has this name. To join that transaction, ' +
  "call lease.transaction on the body's lease, with the same target. To wait for the commit, " +
  "set a timeout and don't await the call in the body"

/** Runs a call that passes a pool or an adapter. */
function runNested(call) {
  const { source, adapter, enclosing, separate } = call
  const blocks = enclosing.filter(
    (block) => block.acceptsCalls && block.transaction.adapter.key === adapter.key,
  )
  // A separate transaction can lie between the call and the body whose lease it uses.
  const own = blocks.find((block) => block.leases.includes(source.lease))
  const parent = blocks.find((block) => !own || block.transaction === own.transaction)
  if (separate || !parent || mustWait(source, enclosing, parent)) return runSeparately(call)
  if (enclosing.some((block) => block.leases.includes(source.lease))) return join(call, parent)
  throw new InvalidArgumentError(
    `${source.label}: the call began in the body of a transaction on the same target, which may ` +
      "be another request's. To join that transaction, pass the body's tx in place of the target. " +
      'To run separately, pass the option { separate: true }',
  )
}

/** Runs the call in the transaction of `parent`, after the calls that have joined it earlier. */
function join(call, parent) {
  const { source, separate } = call
  const isInside = call.enclosing.includes(parent)
  const enclosing = isInside ? call.enclosing : [parent]
  if (separate || mustWait(source, enclosing, parent)) {
    const what = separate
      ? 'a call with tx joins its transaction. To run separately, pass the pool or adapter'
      : "a lock can't re-enter. To join, call lease.transaction on the lease that has this name"
    throw new InvalidArgumentError(`${source.label}: ${what}`)
  }
  // Without its context, the call may belong to the very call that it waits for.
  const joined = { ...call, enclosing, parent, turnTimeout: isInside ? undefined : NESTED_TIMEOUT }
  return parent.enqueue((turn) => runJoined(joined, parent.transaction, turn))
}

/** Returns true if an enclosing transaction has one of the names, and can't share its lease. */
function mustWait(source, enclosing, parent) {
  if (enclosing.some((block) => block.leases.includes(source.lease))) return false
  if (enclosing.some((block) => shareName(block, source))) return true
  const reusable = reusableLeases(source, parent.transaction)
  const holding = enclosing.flatMap((block) => block.transaction.holding(source))
  return holding.some((held) => held.native.held && !reusable.includes(held))
}

/** Returns the sources of the leases that earlier calls have left in the transaction. */
function reusableLeases(source, transaction) {
  return transaction
    .holding(source)
    .filter((held) => held.client === source.client && held.native.held)
}

/** Runs the call in a new transaction, and limits its waits for the enclosing transactions. */
function runSeparately(call) {
  const hasName = ({ transaction }) =>
    !transaction.isFinishing && transaction.holding(call.source).length > 0
  // Two targets may share a pool, and the enclosing bodies may have all its connections.
  const separate = { ...call, defaultPoolTimeout: NESTED_TIMEOUT }
  return runWithLimit(separate, runInNewTransaction, () => call.enclosing.some(hasName), HINT)
}

/** Runs the call in the transaction of an enclosing block. */
async function runJoined(call, transaction, turn) {
  const { source, adapter, enclosing } = call
  if (adapter.isolation !== undefined && adapter.isolation !== transaction.adapter.isolation) {
    const what = "a nested call can't change the isolation level. Choose it in the outer call"
    throw new InvalidArgumentError(`${source.label}: ${what}`)
  }
  await waitForTurn(call, turn)
  transaction.throwIfFailed()

  // Only running blocks count, because a savepoint may have undone the fence of a finished one.
  const isFenced = ({ lease }) =>
    enclosing.some((block) => block.transaction === transaction && block.leases.includes(lease))
  if (!isFenced(source)) await checkJoin(call, transaction)
  const sources = isFenced(source) ? [source] : await acquireMissing(call, transaction)
  const fences = []
  for (const held of sources.filter((held) => !isFenced(held))) {
    fences.push(await writeJoined(call, transaction, held).catch((e) => transaction.fail(e)))
  }

  try {
    const leases = sources.map((held) => held.lease)
    const result = await new Block(call, transaction, leases).run()
    for (const fence of fences) await transaction.verify(fence)
    transaction.throwIfFailed()
    return result
  } catch (cause) {
    const what =
      "a nested call failed, and its writes can't be undone alone. Let its error end the outer body"
    transaction.failure ??= new UnfencedError(`${source.label}: ${what}`, { cause })
    throw cause
  }
}

async function waitForTurn({ source, fence, signal, turnTimeout }, turn) {
  const what = 'not acquired in time; an earlier nested call of the same body is still running'
  const wait = new Wait(signal)
  wait.limit(fence.timeLeft() ?? turnTimeout, () => timedOut(source, what))
  await wait.until(turn)
}

/** Throws unless the transaction will see the writes of a further name's earlier holders. */
async function checkJoin({ fence }, transaction) {
  const { dialect, isolation } = transaction.adapter
  // MySQL only reports the level of the session, so the outer call's option comes first.
  if (isolation === 'read committed') return
  try {
    if (isolation !== undefined) throw coreError(fence, 'snapshot')
    await runProcedure(fence, () => fence.checkJoin(dialect), transaction)
  } catch (error) {
    if (!(error instanceof InvalidArgumentError)) throw error
    throw new InvalidArgumentError(`${error.message}. Or take all names at once, with lockAll`)
  }
}

/** Resolves to the sources of leases for all the call's names. New ones last until the commit. */
async function acquireMissing({ source, fence, signal }, transaction) {
  if (source.lease !== undefined) return [await source.acquire()]
  const reused = reusableLeases(source, transaction)
  const covered = new Set(reused.flatMap(({ names }) => names))
  const missing = source.names.filter((name) => !covered.has(name))
  if (missing.length === 0) return reused
  const held = await source.subset(missing).acquire(fence.timeLeft(), signal)
  transaction.releases.push(() => source.release(held))
  return [...reused, held]
}

/** Writes the fence of a further lease, and returns that fence. */
async function writeJoined(call, transaction, held) {
  const fence = newFence(held, call.fence.timeLeft(), call.evictStale)
  const failures = await transaction.write(fence, held, 'joined', call.signal)
  // Each failure went back to a savepoint, which may have undone a concurrent query of the body.
  if (failures > 0 && transaction.adapter.dialect === 'postgresql') {
    const what =
      "an earlier holder's transaction blocked this nested call for over a second. Run the " +
      'outer call again, or take all names at once, with lockAll'
    throw timedOut(held, what)
  }
  return fence
}

module.exports = { join, runNested }
