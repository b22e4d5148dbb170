'use strict'

const { fromJson } = require('./json.js')

/** As in the core, a longer message loses its middle. */
const MAX_MESSAGE_CHARS = 3000

/** The base of all errors of this package. */
class FencelockError extends Error {
  constructor(message, options) {
    const cut = () => `${message.slice(0, 1400)}…${message.slice(-1400)}`.toWellFormed()
    super(message?.length > MAX_MESSAGE_CHARS ? cut() : message, options)
  }

  /** The stable code, the same in every language. */
  get code() {
    return this.constructor.code
  }
}

/** A class for each kind of error of the core. */
const CLASSES = Object.entries({
  LockTimeoutError: 'TIMEOUT',
  LockLostError: 'LOST',
  CancelledError: 'CANCELLED',
  ClosedError: 'CLOSED',
  ForkedError: 'FORKED',
  InvalidArgumentError: 'INVALID_ARGUMENT',
  UnsupportedError: 'UNSUPPORTED',
  UnavailableError: 'UNAVAILABLE',
  AuthFailedError: 'AUTH_FAILED',
  ConflictError: 'CONFLICT',
  UnfencedError: 'UNFENCED',
  InternalError: 'INTERNAL',
}).map(([name, code]) => {
  const kind = { [name]: class extends FencelockError {} }[name]
  kind.code = code
  return kind
})

FencelockError.code = 'INTERNAL'
for (const kind of [FencelockError, ...CLASSES]) {
  Object.defineProperty(kind.prototype, 'name', { value: kind.name })
}

const byName = Object.fromEntries(CLASSES.map((kind) => [kind.name, kind]))
const byCode = new Map(CLASSES.map((kind) => [kind.code, kind]))

/** Returns the error for a failure of the native module, thrown or returned. */
function fromNative({ code, message, cause, holder = null, ahead = null }) {
  const Kind = byCode.get(code) ?? byName.InternalError
  const of = cause === undefined || cause === null ? undefined : { cause: asError(cause) }
  const error = new Kind(message, of)
  if (code === 'TIMEOUT') Object.assign(error, { holder: holder && fromJson(holder), ahead })
  return error
}

function asError(cause) {
  return typeof cause === 'string' ? new Error(cause) : cause
}

module.exports = { FencelockError, ...byName, byCode, fromNative }
