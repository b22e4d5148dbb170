// Adapters that connect `lock.transaction` to an ORM. Copy the one that you need, create it once,
// and pass the same object to every call. `dialect` is 'postgresql', 'mysql' or 'mariadb'.
//
// `begin` must start a new transaction, and chooses its isolation level. In an open one, the lock
// would end before your commit, and a retry on MySQL would roll back your work.

/**
 * Prisma's `timeout` limits the whole transaction, and includes the wait at the fence. MySQL needs
 * `new PrismaMariaDb(config, { useTextProtocol: true })`, because it can't prepare a savepoint.
 */
export const forPrisma7 = (prisma, dialect) => ({
  dialect,
  begin: (work) => prisma.$transaction(work, { maxWait: 30_000, timeout: 60_000 }),
  execute: (tx, { strings, values }) => tx.$queryRaw(strings, ...values),
})

/** This adapter is only for PostgreSQL, because it names that database's type for text. */
export const forPrisma8 = (db) => ({
  dialect: 'postgresql',
  begin: (work) => db.transaction(work),
  execute: (tx, { strings, values }) =>
    tx.query(
      tx.raw
        .sql(strings, ...values)
        .returnsRow({ fencelock: 'pg/text@1' })
        .build(),
    ),
})

/** Pass `sql` from drizzle-orm. An inner `tx.transaction()` is a savepoint, and stays fenced. */
export const forDrizzle = (db, sql, dialect) => ({
  dialect,
  begin: (work) => db.transaction(work),
  execute: (tx, { strings, values }) => tx.execute(sql(strings, ...values)),
})

/**
 * Use an asynchronous driver such as `@libsql/client`, because a transaction of better-sqlite3
 * can't await your body.
 */
export const forDrizzleOnSqlite = (db, sql) => ({
  dialect: 'sqlite',
  begin: (work) => db.transaction(work),
  execute: (tx, { strings, values }) => tx.run(sql(strings, ...values)),
})

/** Your body gets a manager, so get your repositories from its `getRepository`. */
export const forTypeOrm = (dataSource, dialect) => ({
  dialect,
  begin: (work) => dataSource.transaction(work),
  execute: (manager, { text, values }) => manager.query(text, values),
})

/**
 * Each query needs `{ transaction }`. An `afterCommit` hook still holds the lock, so it can call
 * `lock.transaction` again, whereas `using` or `acquire` would wait for the hook itself. A hook of
 * `lease.transaction` must use that lease instead.
 */
export const forSequelize = (sequelize, dialect) => ({
  dialect,
  begin: (work) => sequelize.transaction(work),
  execute: (transaction, { sql, values }) =>
    sequelize.query(sql, { replacements: values, transaction }),
})

export const forKnex = (knex, dialect) => ({
  dialect,
  begin: (work) => knex.transaction(work),
  execute: (trx, { sql, values }) => trx.raw(sql, values),
})

/** Pass `sql` from kysely. */
export const forKysely = (db, sql, dialect) => ({
  dialect,
  begin: (work) => db.transaction().execute(work),
  execute: (trx, { strings, values }) => sql(strings, ...values).execute(trx),
})

// Mongoose and MongoDB's driver need a replica set, and your body's `session` in each query. The
// fence is a document in the collection `fencelock_fence`. After a transient error, both libraries
// run your body again, and fencelock fences each run.

export const forMongoose = (connection) => ({
  dialect: 'mongodb',
  begin: (work) => connection.transaction(work),
  execute: (session, { command }) => connection.db.command(command, { session }),
})

export const forMongoDb = (mongo, db) => ({
  dialect: 'mongodb',
  begin: (work) => mongo.withSession((session) => session.withTransaction(work)),
  execute: (session, { command }) => db.command(command, { session }),
})
