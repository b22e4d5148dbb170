'use strict'

// Before Node 24, a sandbox such as that of Jest 29 lacks the symbols of `using`, or has a polyfill.

/** The keys of this package's disposers. Babel and esbuild use the same fallbacks. */
const DISPOSE = Symbol.dispose ?? Symbol.for('Symbol.dispose')
const ASYNC_DISPOSE = Symbol.asyncDispose ?? Symbol.for('Symbol.asyncDispose')

/** Disposes of a result of `addAbortListener`, which has Node's own key even in a sandbox. */
function removeAbortListener(listener) {
  listener?.[DISPOSE in listener ? DISPOSE : Symbol.for('nodejs.dispose')]()
}

module.exports = { ASYNC_DISPOSE, DISPOSE, removeAbortListener }
