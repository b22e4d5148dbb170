'use strict'

// Runs the statements of the core's fence through an adapter. Libraries wrap results and errors in
// many ways, so this module reads both by their shape.

const { callSync } = require('./calls.js')

/** The properties in which libraries keep the driver's error. */
const WRAPPERS = ['cause', 'parent', 'driverError', 'meta', 'driverAdapterError']
/** The properties that may hold a SQLSTATE or the vendor's code. */
const CODES = ['sqlState', 'state', 'code', 'errno', 'errcode', 'rawCode', 'originalCode']
/** Five characters with a digit among them, unlike Node's `EPIPE`. */
const SQLSTATE = /^(?=.*\d)[0-9A-Z]{5}$/

/** The core's request to roll back and begin again. It never reaches the user. */
class Retry extends Error {
  constructor({ delay, release }) {
    super('fencelock begins this transaction again')
    Object.assign(this, { delay, release })
  }
}

/**
 * Carries out one procedure of the fence. `first` returns its first action. `check` runs before
 * each statement, and may throw to end the procedure.
 */
async function runProcedure(fence, first, { adapter, tx }, check = () => {}) {
  let action = callSync(first)
  while (action.kind === 'execute') {
    check()
    let result
    try {
      result = await adapter.execute(tx, toStatement(adapter.dialect, action))
    } catch (error) {
      action = reportFailure(fence, error)
      continue
    }
    const value = action.column === undefined ? undefined : findValue(result, action.column)
    action = callSync(() => fence.executed(value))
  }
  if (action.kind === 'retry') throw new Retry(action)
}

/** Reports a driver's error to the fence. Returns the next action, or throws. */
function reportFailure(fence, cause) {
  const { sqlstate, code, message } = describe(cause)
  let action
  try {
    action = callSync(() => fence.failed(sqlstate, code, message))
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

/** Returns the `Statement` of index.d.ts. */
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

/** Returns the codes and the message of the innermost error, which is the driver's. */
function describe(error) {
  const found = { message: String(error?.message ?? error) }
  const layers = new Set([error])
  for (const layer of layers) {
    if (typeof layer !== 'object' || layer === null) continue
    for (const code of CODES.map((key) => layer[key])) {
      if (typeof code === 'string' && SQLSTATE.test(code)) found.sqlstate = code
      else if (/^[1-9]\d*$/.test(String(code))) found.code = Number(code)
    }
    const message = layer.originalMessage ?? layer.message
    if (typeof message === 'string') found.message = message
    for (const key of WRAPPERS) layers.add(layer[key])
  }
  return found
}

module.exports = { Retry, reportFailure, runProcedure }
