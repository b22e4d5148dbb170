// The types of a transaction's target. index.d.ts exports them.

/** A statement of the fence, in the forms that libraries take. Bind `values` as parameters. */
export interface Statement {
  /** The text with the database's own placeholders: `$1` in PostgreSQL, and otherwise `?`. */
  text: string
  /** The text with `?` for each value. */
  sql: string
  /** The text around the values, as a tagged template gets it: `tag(strings, ...values)`. */
  strings: TemplateStringsArray
  /** One value for each placeholder. */
  values: string[]
}

/** A statement of the fence for MongoDB. */
export interface MongoStatement {
  /** The argument for `db.command`. */
  command: Record<string, unknown>
}

/** The members that all adapters have. `Tx` is your library's object for one transaction. */
export interface AdapterBase<Tx> {
  /**
   * Runs `work` in a new transaction. Commits if `work` resolves, and rolls back if it rejects.
   * Returns a promise for the end of the transaction.
   *
   * fencelock calls `begin` again if it has to retry before the body.
   */
  begin(work: (tx: Tx) => Promise<unknown>): PromiseLike<unknown>
}

/** Connects fencelock to the transactions of a SQL library. */
export interface SqlAdapter<Tx> extends AdapterBase<Tx> {
  /** The kind of database. */
  dialect: 'postgresql' | 'mysql' | 'mariadb' | 'sqlite'
  /**
   * Runs a statement in `tx`. Returns the rows as objects: an array, `{ rows }` or `[rows, …]`.
   * Rejects with the driver's error, or with an error that has it as its `cause`. The errors of
   * Prisma, Sequelize and TypeORM work too.
   */
  execute(tx: Tx, statement: Statement): unknown
}

/** Connects fencelock to the transactions of MongoDB. `Tx` is the driver's `ClientSession`. */
export interface MongoAdapter<Tx> extends AdapterBase<Tx> {
  /** Always `mongodb`. */
  dialect: 'mongodb'
  /** Runs a command in the session, and returns the reply. Rejects with the driver's error. */
  execute(tx: Tx, statement: MongoStatement): unknown
}

/**
 * Connects fencelock to the transactions of your library. The page `core/docs/frameworks.md` links
 * adapters for Prisma, Drizzle, TypeORM, Sequelize, Knex, Kysely and Mongoose.
 */
export type Adapter<Tx> = SqlAdapter<Tx> | MongoAdapter<Tx>

/** The members by which fencelock recognises a pool of `pg`. */
export interface PgPool {
  /** Checks out a connection. */
  connect(): unknown
  /** The number of connections. */
  readonly totalCount: number
}

/** The member by which fencelock recognises a pool of `mysql2`, with promises or callbacks. */
export interface MysqlPool {
  /** Checks out a connection. */
  getConnection(...args: never[]): unknown
}

/** A pool that needs no adapter. */
export type Pool = PgPool | MysqlPool
