'use strict'

// Transactions that exclude other holders until the commit. Each transaction begins by writing its
// token to the lock's fence, a row in the user's database. The fence rejects a holder that was
// overtaken. It also makes the next holder wait for the commit, even if the lock has expired
// before.

const { setTimeout: sleep } = require('node:timers/promises')
const native = require('./native.js')
const check = require('./arguments.js')
const { callSync } = require('./calls.js')
const { ConflictError, LockLostError, LockTimeoutError, UnsupportedError } = require('./errors.js')

/** Milliseconds for which a call without a timeout tries again to begin its transaction. */
const RETRY_BUDGET_MS = 5000

/** Error codes of a deadlock or a failed serialisation. The transaction can begin again. */
const RETRYABLE_CODES = ['40001', '40P01', 'ER_LOCK_DEADLOCK', 'ER_CHECKREAD']
const BUSY_CODES = ['55P03', 'ER_LOCK_WAIT_TIMEOUT']
const MISSING_TABLE_CODES = ['42P01', 'ER_NO_SUCH_TABLE']

/** The pool of `pg`. */
const postgresql = {
  name: 'postgresql',
  open: (pool) => pool.connect(),
  close: (connection, broken) => connection.release(broken),
  begin: (connection) => connection.query('BEGIN'),
  setSavepoint: () => {},
  rollback: (connection) => connection.query('ROLLBACK'),
  async commit(connection) {
    const { command } = await connection.query('COMMIT')
    if (command === 'COMMIT') return
    const what = 'the transaction was rolled back, because one of its statements had failed'
    throw Object.assign(new Error(what), { code: '25P02' })
  },
  async query(connection, sql, name, token) {
    const { rows } = await connection.query(
      sql.replaceAll(':name', '$1').replaceAll(':token', String(token)),
      [name],
    )
    return rows
  },
}

/** The pool of `mysql2`, for MariaDB too. */
const mysql = {
  name: 'mysql',
  open: (pool) => pool.getConnection(),
  // After a deadlock, a transaction begun with BEGIN is over, and each later statement would commit
  // at once.
  begin: (connection) => connection.query('SET @fencelock = @@autocommit, autocommit = 0'),
  close(connection, broken) {
    if (broken) return connection.destroy()
    connection.query('SET autocommit = @fencelock').then(
      () => connection.release(),
      () => connection.destroy(),
    )
  },
  rollback: (connection) => connection.rollback(),
  setSavepoint: (connection) => connection.query('SAVEPOINT fencelock'),
  // A deadlock rolls back everything, including the fence. COMMIT would keep only the later
  // statements.
  async commit(connection) {
    await connection.query('RELEASE SAVEPOINT fencelock').catch((cause) => {
      if (cause.code !== 'ER_SP_DOES_NOT_EXIST') throw cause
      const what = 'the transaction has ended before its commit, as after a deadlock'
      throw new LockLostError(`${what}; what came later was rolled back`, { cause })
    })
    await connection.commit()
  },
  async query(connection, sql, name, token) {
    const [rows] = await connection.query(
      sql.replaceAll(':name', '?').replaceAll(':token', String(token)),
      // As text, names that differ only in case or accents would count as equal.
      [Buffer.from(name)],
    )
    return rows
  },
}

function adapterFor(pool) {
  if (typeof pool?.getConnection === 'function') return mysql
  if (typeof pool?.connect === 'function' && 'totalCount' in pool) return postgresql
  return check.wrongType(pool, 'pool', 'a pool of pg or mysql2/promise')
}

/**
 * Runs `body` in a transaction under a lease from `leaseSource`. If an attempt fails before `body`
 * begins, and another one can help, it tries again.
 */
async function transaction(leaseSource, pool, body) {
  const database = adapterFor(pool)
  if (typeof body !== 'function') check.wrongType(body, 'body', 'a function')
  pool = pool.promise?.() ?? pool // mysql2 also has pools with callbacks
  const { name, timeout } = leaseSource
  const started = performance.now()
  let rejections = 0
  const timeLeft = () =>
    timeout === undefined ? undefined : Math.max(0, started + timeout - performance.now())
  for (let backoff = 10; ; backoff = Math.min(2 * backoff, 500)) {
    const lease = await leaseSource.acquire(timeLeft())
    let inBody = false
    let released
    const runBody = (connection) => {
      leaseSource.signal?.throwIfAborted()
      inBody = true
      return body(connection, lease)
    }
    try {
      return await runAttempt(database, pool, name, lease.token, timeLeft(), runBody)
    } catch (error) {
      if (inBody) throw error
      const mayRetry = performance.now() - started < (timeout ?? RETRY_BUDGET_MS)
      if (String(error?.message).includes(native.fenceConstraint())) {
        rejections++
        if (rejections > 1 && lease.held && !mayRetry)
          throw await conflictError(database, pool, name, lease.token, error)
        leaseSource.onRejected()
      } else if (BUSY_CODES.includes(error?.code)) {
        const what =
          'not acquired in time; the transaction of an earlier holder is still open in the database'
        if (timeLeft() === 0) {
          throw new LockTimeoutError(`lock ${JSON.stringify(name)}: ${what}`, { cause: error })
        }
      } else if (MISSING_TABLE_CODES.includes(error?.code)) {
        const what = `its database has no table for the fence. Create it: ${native.fenceTable(database.name)}`
        throw new UnsupportedError(`lock ${JSON.stringify(name)}: ${what}`, { cause: error })
      } else if (!RETRYABLE_CODES.includes(error?.code) || !mayRetry) throw error
    } finally {
      released = leaseSource.release(lease)
    }
    await released // or the next attempt could time out behind this one
    await sleep(Math.random() * backoff)
  }
}

/** Runs one transaction on its own connection. Waiters for the lock don't occupy connections. */
async function runAttempt(database, pool, name, token, limit, body) {
  const connection = await database.open(pool)
  // If the server closes an idle connection, pg emits an event that would end the process. The next
  // query fails in any case.
  const ignore = () => {}
  connection.on('error', ignore)
  let broken
  try {
    await database.begin(connection)
    const fenceSql = callSync(() => native.fenceSql(database.name, limit))
    await database.query(connection, fenceSql, name, token)
    await database.setSavepoint(connection)
    const result = await body(connection)
    await database.commit(connection)
    return result
  } catch (error) {
    await database.rollback(connection).catch((failed) => {
      broken = failed
    })
    throw error
  } finally {
    connection.off('error', ignore)
    database.close(connection, broken)
  }
}

async function conflictError(database, pool, name, token, cause) {
  const select = 'SELECT token FROM fencelock_fence WHERE name = :name'
  const [row] = await database.query(pool, select, name)
  const what =
    `the database has seen the token ${row?.token}, and a new lease has only ${token}. If the locks or ` +
    'the database were moved, stop all holders and delete the rows of fencelock_fence'
  return new ConflictError(`lock ${JSON.stringify(name)}: ${what}`, { cause })
}

module.exports = { transaction }
