'use strict'

// Transactions that exclude other holders until the commit. Each transaction begins by raising the
// lock's fence, a row in the user's database. The fence rejects a holder that was overtaken. It
// also makes the next holder wait for the commit, even if the lock has expired before.

const { setTimeout: sleep } = require('node:timers/promises')
const native = require('./native.js')
const check = require('./arguments.js')
const { callSync } = require('./calls.js')
const { ConflictError, LockLostError, LockTimeoutError, UnsupportedError } = require('./errors.js')

/** Milliseconds for which a call without a time limit tries again to begin its transaction. */
const PATIENCE = 5000

/** Error codes of a deadlock or a failed serialisation. The transaction can begin again. */
const RESTART = ['40001', '40P01', 'ER_LOCK_DEADLOCK', 'ER_CHECKREAD']
const BUSY = ['55P03', 'ER_LOCK_WAIT_TIMEOUT']
const NO_TABLE = ['42P01', 'ER_NO_SUCH_TABLE']

/** The pool of `pg`. */
const postgresql = {
  name: 'postgresql',
  open: (pool) => pool.connect(),
  close: (connection, broken) => connection.release(broken),
  begin: (connection) => connection.query('BEGIN'),
  mark: () => {},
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
  mark: (connection) => connection.query('SAVEPOINT fencelock'),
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

function databaseOf(pool) {
  if (typeof pool?.getConnection === 'function') return mysql
  if (typeof pool?.connect === 'function' && 'totalCount' in pool) return postgresql
  return check.refuse(pool, 'pool', 'a pool of pg or mysql2/promise')
}

/**
 * Runs `body` in a transaction under a lease from `holder`. If an attempt fails before `body`
 * begins, and another one can help, it tries again.
 */
async function transaction(holder, pool, body) {
  const database = databaseOf(pool)
  if (typeof body !== 'function') check.refuse(body, 'what to run', 'a function')
  pool = pool.promise?.() ?? pool // mysql2 also has pools with callbacks
  const { name, timeout } = holder
  const started = performance.now()
  let refusals = 0
  const left = () =>
    timeout === undefined ? undefined : Math.max(0, started + timeout - performance.now())
  for (let pause = 10; ; pause = Math.min(2 * pause, 500)) {
    const lease = await holder.acquire(left())
    let inBody = false
    let released
    const raised = (connection) => {
      holder.signal?.throwIfAborted()
      inBody = true
      return body(connection, lease)
    }
    try {
      return await once(database, pool, name, lease.token, left(), raised)
    } catch (error) {
      if (inBody) throw error
      const patient = performance.now() - started < (timeout ?? PATIENCE)
      if (String(error?.message).includes(native.fenceRefused())) {
        refusals++
        if (refusals > 1 && lease.held && !patient)
          throw await conflict(database, pool, name, lease.token, error)
        holder.refused()
      } else if (BUSY.includes(error?.code)) {
        const what =
          'not acquired in time; the transaction of an earlier holder is still open in the database'
        if (left() === 0) {
          throw new LockTimeoutError(`lock ${JSON.stringify(name)}: ${what}`, { cause: error })
        }
      } else if (NO_TABLE.includes(error?.code)) {
        const what = `its database has no table for the fence. Create it: ${native.fenceTable(database.name)}`
        throw new UnsupportedError(`lock ${JSON.stringify(name)}: ${what}`, { cause: error })
      } else if (!RESTART.includes(error?.code) || !patient) throw error
    } finally {
      released = holder.release(lease)
    }
    await released // or the next attempt could time out behind this one
    await sleep(Math.random() * pause)
  }
}

/** Runs one transaction on its own connection. Waiters for the lock don't occupy connections. */
async function once(database, pool, name, token, limit, body) {
  const connection = await database.open(pool)
  // If the server ends an idle connection, pg emits an event that would end the process. The next
  // query fails in any case.
  const ignore = () => {}
  connection.on('error', ignore)
  let broken
  try {
    await database.begin(connection)
    const raise = callSync(() => native.fenceSql(database.name, limit))
    await database.query(connection, raise, name, token)
    await database.mark(connection)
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

async function conflict(database, pool, name, token, cause) {
  const select = 'SELECT token FROM fencelock_fence WHERE name = :name'
  const [row] = await database.query(pool, select, name)
  const what =
    `the database has seen the token ${row?.token}, and a new lease has only ${token}. If the locks or ` +
    'the database were moved, stop all holders and delete the rows of fencelock_fence'
  return new ConflictError(`lock ${JSON.stringify(name)}: ${what}`, { cause })
}

module.exports = { transaction }
