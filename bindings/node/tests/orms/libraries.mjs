// Opens each library of examples/node/frameworks/adapters.mjs. An entry returns:
//
// - `names`, the variables that the recipe uses
// - `read`, `sell`, `commit` and `fail`, as scenarios.mjs describes them
// - `outside`, which stands in for the transaction in an adapter that begins none
// - `close`

import { createRequire } from 'node:module'
import { createClient } from '@libsql/client'
import { PrismaMariaDb } from '@prisma/adapter-mariadb'
import { PrismaPg } from '@prisma/adapter-pg'
import { defineContract, postgres15, postgresDriver } from '@prisma/orm-postgres/contract-builder'
import openPrisma8 from '@prisma/orm-postgres/runtime'
import { sql } from 'drizzle-orm'
import { drizzle as drizzleLibsql } from 'drizzle-orm/libsql'
import { int, mysqlTable } from 'drizzle-orm/mysql-core'
import { drizzle as drizzleMysql } from 'drizzle-orm/mysql2'
import { drizzle as drizzlePg } from 'drizzle-orm/node-postgres'
import { integer, pgTable } from 'drizzle-orm/pg-core'
import { integer as sqliteInteger, sqliteTable } from 'drizzle-orm/sqlite-core'
import openKnex from 'knex'
import { Kysely, sql as kyselySql, MysqlDialect, PostgresDialect } from 'kysely'
import mariadb from 'mariadb'
import { MongoClient } from 'mongodb'
import mongoose from 'mongoose'
import mysql from 'mysql2'
import pg from 'pg'
import { DataTypes, Sequelize } from 'sequelize'
import { DataSource, EntitySchema } from 'typeorm'

export { SALES } from './sales.mjs'
export { createClient, MongoClient, mariadb, mongoose, Sequelize }

/** Imports a package of this folder. */
export const load = (name) => import(name)

const require = createRequire(import.meta.url)
const id = 123
const DUPLICATE = { id, stock: 0, sold: 0 }

function openPool({ dialect, url }) {
  if (dialect === 'mysql') return mysql.createPool(url)
  // Without a listener, pg ends the process if the server closes a connection that is in use.
  const ignore = () => {}
  const pool = new pg.Pool({ connectionString: url }).on('error', ignore)
  return pool.on('connect', (connection) => connection.on('error', ignore))
}

function drizzleLibrary(db, table, column, run, close) {
  const product = table('product', { id: column(), stock: column(), sold: column() })
  return {
    names: { db, product },
    outside: db,
    read: async (tx) => (await tx.select().from(product))[0].stock,
    sell: (tx) => tx.update(product).set({ stock: 0, sold: sql`sold + 1` }),
    commit: (tx) => tx[run](sql`COMMIT`),
    fail: (tx) => tx.insert(product).values(DUPLICATE),
    close,
  }
}

export const LIBRARIES = {
  Prisma(database) {
    const { dialect, url } = database
    const isMysql = dialect === 'mysql'
    const pool = isMysql ? mariadb.createPool(url.replace('mysql', 'mariadb')) : openPool(database)
    const { PrismaClient } = require(`generated-${dialect}`)
    const adapter = isMysql
      ? new PrismaMariaDb(pool, { useTextProtocol: true })
      : new PrismaPg(pool)
    const prisma = new PrismaClient({ adapter })
    const data = { stock: 0, sold: { increment: 1 } }
    return {
      names: { prisma, pool },
      outside: prisma,
      read: async (tx) => (await tx.product.findUniqueOrThrow({ where: { id } })).stock,
      sell: (tx) => tx.product.update({ where: { id }, data }),
      commit: (tx) => tx.$executeRaw`COMMIT`,
      fail: (tx) => tx.product.create({ data: DUPLICATE }),
      close: () => prisma.$disconnect().then(() => pool.end()),
    }
  },

  'Prisma 8'(database) {
    const requiredCapabilities = [...postgres15, ...postgresDriver]
    const contract = defineContract({ requiredCapabilities }, ({ field, model, type }) => {
      const number = () => field.column(type.Int())
      const fields = { id: number().id(), stock: number(), sold: number() }
      return { models: { Product: model('Product', { fields }).sql({ table: 'product' }) } }
    })
    const pool = openPool(database)
    const db = openPrisma8({ contract, pg: pool })
    const run = (tx, statement) => tx.execute(statement.affectedCount().build())
    return {
      names: { db },
      outside: db,
      read: async (tx) => (await tx.orm.public.Product.first({ id })).stock,
      sell: (tx) => run(tx, tx.raw.sql`UPDATE product SET stock = 0, sold = sold + 1`),
      commit: (tx) => run(tx, tx.raw.sql`COMMIT`),
      fail: (tx) => tx.orm.public.Product.create(DUPLICATE),
      close: () => db.close().then(() => pool.end()),
    }
  },

  Drizzle(database) {
    const pool = openPool(database)
    const close = () => pool.end()
    return database.dialect === 'mysql'
      ? drizzleLibrary(drizzleMysql(pool), mysqlTable, int, 'execute', close)
      : drizzleLibrary(drizzlePg(pool), pgTable, integer, 'execute', close)
  },

  'Drizzle on SQLite'({ url }) {
    const db = drizzleLibsql(createClient({ url }))
    return drizzleLibrary(db, sqliteTable, sqliteInteger, 'run', () => db.$client.close())
  },

  async TypeORM({ dialect, url }) {
    const number = { type: 'int' }
    const columns = { id: { ...number, primary: true }, stock: number, sold: number }
    const Product = new EntitySchema({ name: 'product', columns })
    const type = dialect === 'mysql' ? 'mysql' : 'postgres'
    const dataSource = await new DataSource({ type, url, entities: [Product] }).initialize()
    return {
      names: { dataSource, Product },
      outside: dataSource.manager,
      read: async (manager) => (await manager.findOneByOrFail(Product, { id })).stock,
      sell: (manager) => manager.update(Product, { id }, { stock: 0, sold: () => 'sold + 1' }),
      commit: (manager) => manager.queryRunner.commitTransaction(),
      fail: (manager) => manager.insert(Product, { ...DUPLICATE }),
      close: () => dataSource.destroy(),
    }
  },

  Sequelize({ url }) {
    const sequelize = new Sequelize(url, { logging: false })
    const columns = { stock: DataTypes.INTEGER, sold: DataTypes.INTEGER }
    const options = { tableName: 'product', timestamps: false }
    const Product = sequelize.define('product', columns, options)
    const sale = { stock: 0, sold: sequelize.literal('sold + 1') }
    return {
      names: { sequelize, Product },
      outside: undefined,
      read: async (transaction) => (await Product.findByPk(id, { transaction })).stock,
      sell: (transaction) => Product.update(sale, { where: { id }, transaction }),
      commit: (transaction) => sequelize.query('COMMIT', { transaction }),
      fail: (transaction) => Product.create(DUPLICATE, { transaction }),
      close: () => sequelize.close(),
    }
  },

  Knex({ dialect, url }) {
    const knex = openKnex({ client: dialect === 'mysql' ? 'mysql2' : 'pg', connection: url })
    return {
      names: { knex },
      outside: knex,
      read: async (trx) => (await trx('product').first()).stock,
      sell: (trx) => trx('product').update({ stock: 0, sold: knex.raw('sold + 1') }),
      commit: (trx) => trx.commit(),
      fail: (trx) => trx('product').insert(DUPLICATE),
      close: () => knex.destroy(),
    }
  },

  Kysely(database) {
    const pool = openPool(database)
    const Dialect = database.dialect === 'mysql' ? MysqlDialect : PostgresDialect
    const db = new Kysely({ dialect: new Dialect({ pool }) })
    const sale = { stock: 0, sold: kyselySql`sold + 1` }
    return {
      names: { db },
      outside: db,
      read: async (trx) => (await trx.selectFrom('product').selectAll().execute())[0].stock,
      sell: (trx) => trx.updateTable('product').set(sale).execute(),
      commit: (trx) => kyselySql`COMMIT`.execute(trx),
      fail: (trx) => trx.insertInto('product').values(DUPLICATE).execute(),
      close: () => db.destroy(),
    }
  },

  async Mongoose({ url }) {
    const connection = await mongoose.createConnection(url).asPromise()
    const schema = new mongoose.Schema({ _id: Number, stock: Number, sold: Number })
    const Product = connection.model('Product', schema, 'product')
    await Product.init()
    const sale = { $set: { stock: 0 }, $inc: { sold: 1 } }
    const options = (session) => session && { session }
    return {
      names: { connection, Product },
      outside: undefined,
      read: async (session) => (await Product.findById(id, null, options(session))).stock,
      sell: (session) => Product.updateOne({ _id: id }, sale, options(session)),
      commit: (session) => session.commitTransaction(),
      fail: (session) => Product.create([{ _id: id }], { session }),
      close: () => connection.close(),
    }
  },

  async "MongoDB's driver"({ url }) {
    const mongo = await MongoClient.connect(url)
    const db = mongo.db()
    const products = db.collection('product')
    const sale = { $set: { stock: 0 }, $inc: { sold: 1 } }
    return {
      names: { mongo, db },
      outside: undefined,
      read: async (session) => (await products.findOne({}, { session })).stock,
      sell: (session) => products.updateOne({}, sale, { session }),
      commit: (session) => session.commitTransaction(),
      fail: (session) => products.insertOne({ _id: id }, { session }),
      close: () => mongo.close(),
    }
  },
}
