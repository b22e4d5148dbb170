// Databases for the tests of transactions, and the built-in pools as targets.

import assert from 'node:assert/strict'
import { AsyncResource } from 'node:async_hooks'
import { randomUUID } from 'node:crypto'
import mysql from 'mysql2/promise'
import pg from 'pg'
import { connect } from '../index.mjs'
import { DATABASE_KINDS, serverUrl, test, testHooks, uniqueName } from './support.mjs'

export const READ = 'SELECT stock FROM product'
export const SELL = 'UPDATE product SET stock = 0, sold = sold + 1'

export const PRODUCT_TABLE = 'CREATE TABLE product (id int PRIMARY KEY, stock int, sold int)'
export const FIRST_PRODUCT = 'INSERT INTO product VALUES (123, 1, 0)'

export const notEntered = () => assert.fail('the body must not run')
export const unfenced = (message) => ({ name: 'UnfencedError', code: 'UNFENCED', message })

/** Runs `work` outside the context of any body, like another request. */
export const asOtherCaller = AsyncResource.bind((work) => work())

/** Returns a new name for a database. */
export function databaseName() {
  return `t_${randomUUID().replaceAll('-', '')}`
}

/** Opens a pool of pg or mysql2. */
export function openPool(url, size = 10) {
  if (url.startsWith('mysql:')) return mysql.createPool({ uri: url, connectionLimit: size })
  // Dropping the database ends connections that the pool is still closing.
  return new pg.Pool({ connectionString: url, max: size }).on('error', () => {})
}

/** Runs a query on a pool or connection of either driver, and returns its rows. */
export async function rows(connection, sql) {
  const result = await connection.query(sql)
  return result.rows ?? result[0]
}

/**
 * Creates a database with the fence table and one unit in stock. `server` is a kind of server,
 * such as `MariaDB`.
 */
export async function sqlDatabase(server) {
  const url = new URL(serverUrl(server))
  const dialect = url.protocol.slice(0, -1)
  const fenceTable = testHooks().fenceTableForTest(dialect)
  const name = databaseName()
  const admin = openPool(url.href)
  await admin.query(`CREATE DATABASE ${name}`)
  url.pathname = name
  const pool = openPool(url.href)
  for (const sql of [fenceTable, PRODUCT_TABLE, FIRST_PRODUCT]) {
    await pool.query(sql)
  }
  return {
    dialect,
    url: url.href,
    pool,
    run: (sql) => pool.query(sql),
    restock: () => pool.query('UPDATE product SET stock = 1, sold = 0'),
    product: async () => (await rows(pool, 'SELECT stock, sold FROM product'))[0],
    async drop() {
      await pool.end()
      await admin.query(`DROP DATABASE ${name}${dialect === 'mysql' ? '' : ' WITH (FORCE)'}`)
      await admin.end()
    },
  }
}

/** Returns a database, a client and a lock for one test. */
export async function shop(t, server) {
  const database = await sqlDatabase(server)
  const client = await connect(`memory:${randomUUID()}`)
  t.after(async () => {
    await client.close()
    await database.drop()
  })
  const sold = async () => (await database.product()).sold
  return { ...database, client, sold, lock: client.lock(uniqueName()) }
}

/** Declares one test for each kind of database. `run` gets a {@link shop}. */
export function onEachDatabase(name, run) {
  for (const kind of DATABASE_KINDS) {
    test(`${name} [${kind}]`, { timeout: 120_000 }, async (t) => run(await shop(t, kind)))
  }
}

/** Returns a target for the pool that awaits `hook` before each transaction. */
export function hookedPool(pool, hook) {
  const after = (open) => async () => {
    await hook()
    return pool[open]()
  }
  if (pool instanceof pg.Pool) return { totalCount: 0, connect: after('connect') }
  return { pool: pool.pool, getConnection: after('getConnection') }
}

/** Returns an adapter in which the test's own code, not fencelock, begins the transaction. */
export function plainAdapter({ pool, dialect }) {
  return {
    dialect,
    async begin(work) {
      const connection = await (dialect === 'mysql' ? pool.getConnection() : pool.connect())
      try {
        await connection.query('BEGIN')
        await work(connection)
        await connection.query('COMMIT')
      } catch (error) {
        await connection.query('ROLLBACK')
        throw error
      } finally {
        connection.release()
      }
    },
    execute: (connection, { text, values }) => connection.query(text, values),
  }
}

/** Returns a promise with its `resolve` function. */
export function event() {
  const { promise, resolve } = Promise.withResolvers()
  return Object.assign(promise, { resolve })
}
