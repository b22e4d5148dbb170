'use strict'

// Turns the target of a transaction into an adapter. The pools of pg and mysql2 have the interface
// of the user's adapters, and also check the statements of the body.

const { AsyncResource } = require('node:async_hooks')
const check = require('./arguments.js')
const { InvalidArgumentError } = require('./errors.js')
const { failCall, guardPool, innerPool } = require('./pools.js')

const DIALECTS = ['postgresql', 'mysql', 'mariadb', 'sqlite', 'mongodb']
const ISOLATION_LEVELS = ['read committed', 'repeatable read', 'serializable']

/** Statements that begin or end a transaction. The fence finds other forms before the commit. */
const TRANSACTION_CONTROL =
  /^\s*(begin(?!\s+not\b)|start\s+transaction|commit|end|abort|rollback(?!(\s+\w+)?\s+to\b))\b/i
const INNER_TRANSACTION =
  "the body can't begin or end a transaction on its connection. Use a savepoint, or pass an " +
  'adapter for your ORM (see recipes/node-orms.md)'

const pg = {
  dialect: 'postgresql',
  open: (pool) => pool.connect(),
  begin: (connection, isolation) =>
    connection.query(isolation ? `BEGIN ISOLATION LEVEL ${isolation}` : 'BEGIN'),
  execute: (connection, { text, values }) => connection.query(text, values),
  close: (connection, isBroken) => connection.release(isBroken),
}

const mysql2 = {
  dialect: 'mysql',
  open: (pool) => (pool.promise?.() ?? pool).getConnection(), // some pools take callbacks
  async begin(connection, isolation) {
    // A deadlock ends a transaction, and with autocommit each later statement would commit at once.
    await connection.query('SET @fencelock = @@autocommit, autocommit = 0')
    if (isolation) await connection.query(`SET TRANSACTION ISOLATION LEVEL ${isolation}`)
    await connection.query('BEGIN')
  },
  execute: (connection, { sql, values }) =>
    connection.query({ sql, values, rowsAsArray: false, nestTables: false }),
  close(connection, isBroken) {
    if (isBroken) return connection.destroy()
    connection.query('SET autocommit = @fencelock').then(
      () => connection.release(),
      () => connection.destroy(),
    )
  },
}

/**
 * Returns the adapter for a target, with these additions:
 *
 * - `key` is equal for two calls that can share a transaction.
 * - `start` tells the core who begins the transaction.
 * - `lend(tx, block)` returns the body's view of the transaction.
 * - `watch(tx)` is only there if the server can't tell the state of the transaction.
 */
function adapterFor(target, isolation) {
  if (typeof target?.dialect === 'string') return userAdapter(target, isolation)
  if (typeof target?.connect === 'function' && 'totalCount' in target) {
    return poolAdapter(pg, target, isolation)
  }
  if (typeof target?.getConnection === 'function' && innerPool(target).config?.connectionConfig) {
    return poolAdapter(mysql2, target, isolation)
  }
  throw new InvalidArgumentError(
    'target must be a pool of pg or mysql2, or an adapter { dialect, begin, execute }. The page ' +
      'recipes/node-orms.md has adapters for Prisma, Drizzle, TypeORM, Sequelize and others',
  )
}

function userAdapter(target, isolation) {
  const { dialect, pools = [] } = target
  check.oneOf(DIALECTS)(dialect, 'dialect')
  for (const method of ['begin', 'execute']) {
    if (typeof target[method] !== 'function') check.wrongType(target[method], method, 'a function')
  }
  if (!Array.isArray(pools)) check.wrongType(pools, 'pools', 'an array')
  if (isolation !== undefined) {
    throw new InvalidArgumentError(
      "option isolation is only for pools; choose the level in the adapter's begin",
    )
  }
  return {
    key: target,
    dialect,
    start: 'foreign',
    pools: pools.map(guardPool),
    begin: (work) => target.begin(work),
    execute: (tx, statement) => target.execute(tx, statement),
    lend: lendTransaction,
    watch: dialect === 'mongodb' ? watchSession : undefined,
  }
}

/** Returns a function that tells if a session's current transaction is `new`, `open` or `ended`. */
function watchSession(session) {
  const watched = session?.transaction
  return () => {
    if (!session?.inTransaction?.() || session.transaction !== watched) return 'ended'
    return watched.state === 'STARTING_TRANSACTION' ? 'new' : 'open'
  }
}

function poolAdapter(driver, pool, isolation) {
  const inner = guardPool(pool)
  return {
    key: inner,
    dialect: driver.dialect,
    start: 'own',
    isolation,
    pools: [inner],
    begin: (work) => runOnPool(driver, pool, isolation, work),
    execute: driver.execute,
    lend: lendConnection,
  }
}

async function runOnPool(driver, pool, isolation, work) {
  const connection = await driver.open(pool)
  // If the server closes an idle connection, pg emits an event that would end the process. The next
  // query fails in any case.
  const ignore = () => {}
  connection.on('error', ignore)
  let isBroken = false
  try {
    await driver.begin(connection, isolation)
    await work(connection)
    await connection.query('COMMIT')
  } catch (error) {
    await connection.query('ROLLBACK').catch(() => {
      isBroken = true
    })
    throw error
  } finally {
    connection.off('error', ignore)
    driver.close(connection, isBroken)
  }
}

/** Returns a view of a connection that can't end the transaction, and only works in its block. */
function lendConnection(connection, block) {
  function checkQuery(query) {
    block.checkUse()
    if (TRANSACTION_CONTROL.test(query?.text ?? query?.sql ?? query)) {
      throw block.refuse(INNER_TRANSACTION)
    }
    // After a hidden COMMIT, PostgreSQL would commit each further statement at once.
    if (connection.getTransactionStatus?.() === 'I') throw block.transaction.failAsEnded()
  }
  const checked =
    (method) =>
    (...args) => {
      try {
        checkQuery(args[0])
      } catch (error) {
        return failCall(error, args)
      }
      if (typeof args[0]?.submit === 'function') block.cursors.push(args[0].cursor ?? args[0])
      // The driver would run a callback in the context of its socket, outside the block.
      const inBlock = (arg) => (typeof arg === 'function' ? AsyncResource.bind(arg) : arg)
      return connection[method](...args.map(inBlock))
    }
  const query = checked('query')
  const keep = () => {} // the connection returns to its pool after the commit
  const methods = {
    __proto__: null,
    query,
    execute: checked('execute'),
    prepare: async (sql) => lendTransaction(await checked('prepare')(sql), block),
    beginTransaction: () => query('BEGIN'),
    commit: () => query('COMMIT'),
    rollback: () => query('ROLLBACK'),
    release: keep,
    end: async () => keep(),
  }
  // mysql2 only streams on the inner connection.
  if (connection.connection?.query)
    methods.connection = lendTransaction(connection.connection, block)
  return new Proxy(connection, {
    get: (_, key) => (key in connection && methods[key]) || connection[key],
  })
}

/**
 * Returns a view of a library's transaction that only works in its block. Drizzle and Kysely would
 * otherwise continue on a connection that is back in its pool.
 */
function lendTransaction(tx, block) {
  if (Object(tx) !== tx) return tx
  function checkUse() {
    // MongoDB's driver rejects an ended session itself, and still needs it to close cursors.
    if (!(Object.hasOwn(tx, 'hasEnded') && tx.hasEnded)) block.checkUse()
  }
  function apply(method, self, args) {
    checkUse()
    return Reflect.apply(method, self === view ? tx : self, args) // for private fields
  }
  function get(_, key) {
    const value = tx[key]
    if (Object(value) !== value || typeof key === 'symbol' || key === 'constructor') return value
    // A proxy must return the very value of a constant property.
    const { configurable, writable } = Object.getOwnPropertyDescriptor(tx, key) ?? {}
    const isConstant = configurable === false && writable === false
    if (typeof value === 'function' && !isConstant) return new Proxy(value, { apply })
    checkUse()
    return value
  }
  const view = new Proxy(tx, { apply, get, set: (_, key, value) => Reflect.set(tx, key, value) })
  return view
}

module.exports = { ISOLATION_LEVELS, adapterFor }
