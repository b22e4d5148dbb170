'use strict'

// Calls the core's `Fence`, and runs its statements through an adapter.

const { callSync } = require('../calls.js')

/** The core's request to roll back and begin again. It never reaches the user. */
class Retry extends Error {
  constructor({ delay_ms: delay, release }) {
    super('fencelock begins this transaction again')
    Object.assign(this, { delay, release })
  }
}

/** Returns the core's `Fence` for a source, and starts its timeout. */
function newFence(source, timeout, evictStale) {
  return callSync(() => source.native.fence(timeout, evictStale))
}

/** Returns one of the core's errors for a failure that this binding has seen. */
function coreError(fence, failure) {
  try {
    callSync(() => fence.throwError(failure))
  } catch (error) {
    return error
  }
}

/** Sends an event to the fence, and returns its next action. */
function nextAction(event) {
  return JSON.parse(callSync(event))
}

/**
 * Carries out one procedure of the fence. `first` returns its first action. `check` runs before
 * each statement, and may throw to end the procedure. Resolves to the number of failed statements.
 */
async function runProcedure(fence, first, { adapter, tx }, check = () => {}) {
  let failures = 0
  let action = nextAction(first)
  while (action.kind === 'execute') {
    check()
    let result
    try {
      result = await adapter.execute(tx, toStatement(adapter.dialect, action))
    } catch (error) {
      failures += 1
      action = reportFailure(fence, error)
      continue
    }
    const value = action.column === null ? undefined : findValue(result, action.column)
    action = nextAction(() => fence.executed(value))
  }
  if (action.kind === 'retry') throw new Retry(action)
  return failures
}

/** Reports a driver's error to the fence. Returns the next action, or throws. */
function reportFailure(fence, cause) {
  const { sqlstate, code, message } = describe(cause)
  let action
  try {
    action = nextAction(() => fence.failed(sqlstate, code, message))
  } catch (error) {
    throw Object.defineProperty(error, 'cause', {
      value: cause,
      writable: true,
      configurable: true,
    })
  }
  if (action.kind === 'rethrow') throw cause
  if (action.kind === 'retry') throw new Retry(action)
  return action
}

/** Returns the `Statement` of targets.d.ts. */
function toStatement(dialect, { sql, values }) {
  if (dialect === 'mongodb') return { command: JSON.parse(sql) }
  const parts = sql.split('?')
  const numbered = parts.reduce((text, part, index) => `${text}$${index}${part}`)
  const strings = Object.assign(parts, { raw: [...parts] })
  return { sql, text: dialect === 'postgresql' ? numbered : sql, strings, values }
}

/** Returns a column of the first row as text, or undefined if the result has no such row. */
function findValue(result, column) {
  if (typeof result !== 'object' || result === null) return undefined
  if (Array.isArray(result)) return findValue(result[0], column)
  if (column in result) return result[column]?.toString()
  return findValue(result.rows ?? result.value, column)
}

/** Returns the code and the message of the driver's error, which a library may have wrapped. */
function describe(error) {
  const chain = new Set([error])
  for (const outer of chain) {
    // Prisma and Sequelize 6 don't use the standard `cause`.
    const inner = outer?.meta?.driverAdapterError ?? outer?.parent ?? outer?.cause
    if (inner && typeof inner === 'object') chain.add(inner)
  }
  const { originalCode, originalMessage, errno, code, message } = [...chain].at(-1) ?? {}
  // The core reads this value as a SQLSTATE or as a number, depending on the dialect.
  const found = String(originalCode ?? errno ?? code)
  return {
    sqlstate: found,
    code: /^\d+$/.test(found) ? Number(found) : undefined,
    message: String(originalMessage ?? message ?? error),
  }
}

module.exports = { Retry, coreError, newFence, reportFailure, runProcedure }
