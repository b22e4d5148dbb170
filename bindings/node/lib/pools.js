'use strict'

// Keeps the body of a transaction from using a second connection of the same pool. That connection
// would have no fence, and enough such bodies would empty the pool and wait for each other.

const { enclosingTransactions, recordPoolUse } = require('./block.js')
const { warn } = require('./calls.js')
const { InvalidArgumentError } = require('./errors.js')

/** The methods that hand out a connection. The first one that a pool has is the right one. */
const CHECKOUTS = ['startSession', 'acquireConnection', 'getConnection', 'connect']
/** The methods that run a statement on any free connection. */
const QUERIES = ['query', 'execute']

const guarded = new WeakSet()
const warned = new WeakSet()

/** Returns the real pool behind `mysql2/promise` or Mongoose, or else the pool itself. */
function innerPool(pool) {
  if (typeof pool?.getClient === 'function') return pool.getClient()
  return typeof pool?.pool?.getConnection === 'function' ? pool.pool : pool
}

/**
 * Wraps the methods of this one pool object, once. They behave as before outside a transaction's
 * body. Returns the inner pool.
 */
function guardPool(given) {
  const pool = innerPool(given)
  if (guarded.has(pool)) return pool
  const has = (method) => typeof pool?.[method] === 'function'
  const methods = [CHECKOUTS.find(has), ...QUERIES].filter(has)
  if (methods.length === 0) {
    const expected = [...CHECKOUTS, ...QUERIES].join(', ')
    throw new InvalidArgumentError(`each of pools must have one of the methods ${expected}`)
  }
  for (const method of methods) {
    // Instrumentation may still replace the method of the pool's class.
    const original = Object.hasOwn(pool, method)
      ? { [method]: pool[method] }
      : Object.getPrototypeOf(pool)
    function value(...args) {
      recordPoolUse(pool)
      const error = checkCaller(pool)
      if (error === undefined) return original[method].apply(this, args)
      if (method === 'startSession') throw error // the only synchronous one
      const result = failCall(error, args)
      // A caller may expect no promise. The transaction rejects with this error in any case.
      result?.catch(() => {})
      return result
    }
    Object.defineProperty(pool, method, { value, writable: true, configurable: true })
  }
  guarded.add(pool)
  return pool
}

/** Returns an error if the caller is inside a transaction on this pool. */
function checkCaller(pool) {
  const transaction = enclosingTransactions().find(({ adapter }) => adapter.pools.includes(pool))
  if (transaction === undefined) return undefined
  if (!transaction.hasEnded) {
    return transaction.refuse(
      'the body asked the pool for a second connection, which has no fence. Run each query on ' +
        "the body's first argument, or wrap unrelated work in outsideTransaction",
    )
  }
  if (!warned.has(pool)) {
    warned.add(pool)
    warn(
      `${transaction.label}: work that began in a transaction used the pool after its end, ` +
        'without a fence. Await that work in the body, or wrap it in outsideTransaction',
    )
  }
}

/** Reports an error in the way that the caller expects: by its callback, or as a rejection. */
function failCall(error, args) {
  const callback = args.at(-1)
  if (typeof callback !== 'function') return Promise.reject(error)
  process.nextTick(callback, error)
}

module.exports = { failCall, guardPool, innerPool }
