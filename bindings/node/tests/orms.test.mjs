// Tests of the adapters in examples/node/frameworks, and of the code for them in frameworks.md.

import assert from 'node:assert/strict'
import { randomUUID } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { describe } from 'node:test'
import * as adapters from '../../../examples/node/frameworks/adapters.mjs'
import { connect } from '../index.mjs'
import { databaseName, event, FIRST_PRODUCT, PRODUCT_TABLE, sqlDatabase } from './databases.mjs'
import { runScenarios } from './scenarios.mjs'
import { directory, QUICK, ROOT, SLOW, serverUrl, test, testHooks } from './support.mjs'

// Only the slow tier installs these libraries.
const libraries = QUICK ? {} : await import('./orms/libraries.mjs')
const { LIBRARIES } = libraries
const UNFENCED = { code: 'UNFENCED' }
const FORGOTTEN = 'Queries that forget `tx`'

const PAGE = readFileSync(join(ROOT, 'core/docs/frameworks.md'), 'utf8')
const BLOCKS = [...PAGE.matchAll(/```js\n(.*?)```/gs)].map(([, code]) => code)
const sellWith = (adapter, imports = '') =>
  `${imports}\nconst shop = ${adapter}\nawait lock.transaction(shop, sale)`
const DRIZZLE = "import { sql } from 'drizzle-orm'"
const RECIPES = new Map([
  ['Prisma', BLOCKS[0]],
  ['Prisma 8', sellWith('forPrisma8(db)')],
  ['Drizzle', sellWith("forDrizzle(db, sql, 'postgresql')", DRIZZLE)],
  ['Drizzle on SQLite', sellWith('forDrizzleOnSqlite(db, sql)', DRIZZLE)],
  ['TypeORM', sellWith("forTypeOrm(dataSource, 'postgresql')")],
  ['Sequelize', sellWith("forSequelize(sequelize, 'postgresql')")],
  ['Knex', sellWith("forKnex(knex, 'postgresql')")],
  ['Kysely', sellWith("forKysely(db, sql, 'postgresql')", "import { sql } from 'kysely'")],
  ['Mongoose', sellWith('forMongoose(connection)')],
  ["MongoDB's driver", sellWith('forMongoDb(mongo, db)')],
  [FORGOTTEN, BLOCKS[1]],
])

/** Runs a recipe with the given variables. Returns its `shop`, if it has one. */
function runRecipe(recipe, names, dialect) {
  const code = RECIPES.get(recipe)
    .replace("'postgresql'", `'${dialect}'`)
    .replace(/^import (\w+) from/gm, 'import { default: $1 } from')
    .replace(/^import (.*) from (.*)/gm, 'const $1 = await load($2)')
  const variables = { ...adapters, ...names, load: libraries.load }
  const AsyncFunction = (async () => {}).constructor
  const body = `${code}\nreturn typeof shop === 'object' ? shop : undefined`
  return new AsyncFunction(...Object.keys(variables), body)(...Object.values(variables))
}

async function sqliteDatabase(t) {
  const url = `file:${directory(t)}/shop.db`
  const db = libraries.createClient({ url })
  await db.execute('PRAGMA journal_mode = WAL')
  await db.batch([testHooks().fenceTableForTest('sqlite'), PRODUCT_TABLE, FIRST_PRODUCT])
  return {
    dialect: 'sqlite',
    url,
    run: (sql) => db.execute(sql),
    restock: () => db.execute('UPDATE product SET stock = 1, sold = 0'),
    product: async () => (await db.execute('SELECT stock, sold FROM product')).rows[0],
    drop: () => db.close(),
  }
}

async function mongoDatabase() {
  const [, hosts, options] = serverUrl('mongodb').match(/^(mongodb:\/\/[^/]*)\/[^?]*\??(.*)/)
  const ofDriver = options.split('&').filter((option) => !option.startsWith('fl.'))
  const url = `${hosts}/${databaseName()}?${ofDriver.join('&')}`
  const mongo = await libraries.MongoClient.connect(url)
  const products = mongo.db().collection('product')
  await products.insertOne({ _id: 123, stock: 1, sold: 0 })
  await mongo.db().createCollection('fencelock_fence')
  return {
    dialect: 'mongodb',
    url,
    restock: () => products.updateOne({}, { $set: { stock: 1, sold: 0 } }),
    product: () => products.findOne(),
    drop: () =>
      mongo
        .db()
        .dropDatabase()
        .finally(() => mongo.close()),
  }
}

/** Runs a recipe, which sells one unit. Returns a shop for scenarios.mjs, with its adapter. */
async function openShop(t, recipe, server) {
  const open = { SQLite: sqliteDatabase, MongoDB: mongoDatabase }[server]
  const database = await (open?.(t) ?? sqlDatabase(server))
  const library = await LIBRARIES[recipe](database)
  const client = await connect(`memory:${randomUUID()}`)
  t.after(async () => {
    await client.close()
    await library.close()
    await database.drop()
  })
  // Each library must pass this name on unchanged.
  const lock = client.lock(`product/'?$1:x\\é"%`)
  const sale = libraries.SALES[recipe]?.(library.names)
  const target = await runRecipe(recipe, { ...library.names, lock, sale }, server.toLowerCase())
  assert.equal((await database.product()).stock, 0)
  await database.restock()
  const hooked = (hook) => ({
    ...target,
    begin: async (work) => {
      await hook()
      return target.begin(work)
    },
  })
  const inOpenTransaction = (work) =>
    target.begin((tx) => work(tx, { ...target, begin: (inner) => inner(tx) }))
  return {
    ...database,
    ...library,
    client,
    lock,
    target,
    hooked,
    // In SQLite, an open transaction keeps every other buyer out.
    inOpenTransaction: server === 'SQLite' ? undefined : inOpenTransaction,
    sold: async () => (await database.product()).sold,
  }
}

/** The mistakes of a body. Each one must leave the unit unsold. */
const MISTAKES = {
  async 'a body that throws writes nothing'({ lock, target, sell }) {
    const body = async (tx) => {
      await sell(tx)
      throw new RangeError('declined')
    }
    await assert.rejects(lock.transaction(target, body), RangeError)
  },

  async 'g11: an adapter that begins nothing is rejected'({ lock, target, sell, outside }) {
    const careless = { ...target, begin: (work) => work(outside) }
    // libsql runs each statement on any connection, so the check itself fails.
    const expected = target.dialect === 'sqlite' ? /ROLLBACK/ : { code: 'INVALID_ARGUMENT' }
    await assert.rejects(lock.transaction(careless, sell), expected)
  },

  async "g11: a lock doesn't re-enter"({ lock, target, sell }) {
    const body = () => lock.transaction(target, sell, { timeout: 0 })
    await assert.rejects(lock.transaction(target, body), /call lease.transaction/)
  },

  async 'g11: a table without its CHECK rejects an overtaken holder'({ lock, target, sell, run }) {
    if (target.dialect === 'mongodb') return
    const table = testHooks().fenceTableForTest(target.dialect)
    await run('DROP TABLE fencelock_fence')
    await run(table.replace(/,\s+CONSTRAINT .*/, ''))
    await using late = await lock.acquire()
    await late.transaction(target, () => {})
    await run('UPDATE fencelock_fence SET token = token + 1')
    await assert.rejects(late.transaction(target, sell), /another holder has written/)
    await run('DROP TABLE fencelock_fence')
    await run(table)
  },

  async 'a nested call rolls back with the outer one'({ lock, target, sell }) {
    const body = async (tx, lease) => {
      await lease.transaction(target, sell)
      await lease.transaction(tx, sell)
      throw new RangeError('declined')
    }
    await assert.rejects(lock.transaction(target, body), RangeError)
  },
}

test('each block and adapter has its test', { skip: SLOW }, () => {
  assert.equal(BLOCKS.length, 2)
  assert.equal(Object.keys(adapters).length, Object.keys(LIBRARIES).length)
  assert.deepEqual([...RECIPES.keys()], [...Object.keys(LIBRARIES), FORGOTTEN])
})

function serversOf(recipe) {
  if (recipe === 'Prisma 8') return ['PostgreSQL']
  if (recipe.endsWith('SQLite')) return ['SQLite']
  return recipe.startsWith('Mongo') ? ['MongoDB'] : ['PostgreSQL', 'MariaDB', 'MySQL']
}

describe('the recipes', { skip: SLOW, concurrency: 4 }, () => {
  for (const recipe of Object.keys(LIBRARIES)) {
    for (const server of serversOf(recipe)) {
      test(`${recipe} [${server}]`, { timeout: 300_000, concurrency: 1 }, async (t) => {
        const shop = await openShop(t, recipe, server)
        for (const [name, run] of Object.entries(MISTAKES)) {
          await t.test(name, async () => {
            await run(shop)
            assert.equal(await shop.sold(), 0)
          })
        }
        await runScenarios(t, shop)
      })
    }
  }
})

test("g11: Drizzle's transaction on a pool's connection is reported as a commit", {
  skip: SLOW,
}, async (t) => {
  const { lock, pool, sell } = await openShop(t, 'Drizzle', 'PostgreSQL')
  const { drizzle } = await libraries.load('drizzle-orm/node-postgres')
  const body = (connection) => drizzle(connection).transaction(sell)
  await assert.rejects(lock.transaction(pool, body), {
    ...UNFENCED,
    message: /may have been committed/,
  })
})

test("Drizzle's inner transaction is a savepoint under its adapter", { skip: SLOW }, async (t) => {
  const { lock, target, sell, fail, sold } = await openShop(t, 'Drizzle', 'PostgreSQL')
  await lock.transaction(target, async (tx) => {
    await sell(tx)
    await assert.rejects(tx.transaction(fail))
  })
  assert.equal(await sold(), 1)
})

test('g11: an adapter that begins a savepoint is rejected', { skip: SLOW }, async (t) => {
  const { lock, target, sell } = await openShop(t, 'Knex', 'PostgreSQL')
  await target.begin(async (trx) => {
    const inner = { ...target, begin: (work) => trx.transaction(work) }
    await assert.rejects(lock.transaction(inner, sell), /began a savepoint/)
  })
})

for (const [recipe, server] of [
  ['Knex', 'MySQL'],
  ["MongoDB's driver", 'MongoDB'],
]) {
  test(`g11: an adapter can't use an old snapshot [${server}]`, { skip: SLOW }, async (t) => {
    const { lock, target, inOpenTransaction, read, sell } = await openShop(t, recipe, server)
    const late = inOpenTransaction(async (tx, inner) => {
      await read(tx)
      await lock.transaction(target, sell)
      await lock.transaction(inner, assert.fail, { timeout: 0 })
    })
    await assert.rejects(late, { code: 'INVALID_ARGUMENT', message: /snapshot/ })
  })
}

test("Sequelize's afterCommit hook can take the same lock", { skip: SLOW }, async (t) => {
  const { lock, target, sell, sold } = await openShop(t, 'Sequelize', 'PostgreSQL')
  const again = () => lock.transaction(target, sell, { timeout: 20_000 })
  await lock.transaction(target, (transaction) => transaction.afterCommit(again))
  assert.equal(await sold(), 1)
})

test("g11: an adapter that forgets MongoDB's session is rejected", { skip: SLOW }, async (t) => {
  const { lock, target, names, sell } = await openShop(t, "MongoDB's driver", 'MongoDB')
  const careless = { ...target, execute: (_, { command }) => names.db.command(command) }
  await assert.rejects(lock.transaction(careless, sell), { code: 'INVALID_ARGUMENT' })
})

test("g11: a body that MongoDB's driver runs again is fenced again", { skip: SLOW }, async (t) => {
  const shop = await openShop(t, "MongoDB's driver", 'MongoDB')
  const { client, lock, target, read, sell, sold } = shop
  const [isRunningAgain, resumed] = [event(), event()]
  let runs = 0
  const first = lock.transaction(target, async (session) => {
    await read(session)
    if (++runs === 1)
      await sell() // a write conflict
    else await (isRunningAgain.resolve() ?? resumed)
    await sell(session)
  })
  await Promise.race([isRunningAgain, first])
  await client.forceRelease(lock.name)
  const second = lock.transaction(target, sell, { timeout: 0 })
  await assert.rejects(second, { code: 'TIMEOUT' }).finally(resumed.resolve)
  await first
  assert.deepEqual([runs, await sold()], [2, 2])
})

test("g11: a body can't replace the transaction of its MongoDB session", {
  skip: SLOW,
}, async (t) => {
  const { lock, target, sell, sold } = await openShop(t, "MongoDB's driver", 'MongoDB')
  for (const next of [sell, () => {}]) {
    const body = async (session) => {
      await session.abortTransaction()
      session.startTransaction()
      await next(session)
    }
    await assert.rejects(lock.transaction(target, body), UNFENCED)
  }
  assert.equal(await sold(), 0)
})

test('a pool of the package mariadb is rejected with the cure', { skip: SLOW }, async (t) => {
  const { lock, names } = await openShop(t, 'Prisma', 'MariaDB')
  await assert.rejects(lock.transaction(names.pool, assert.fail), /or an adapter/)
})

// These settings are global, so this test comes last.
test('Sequelize and Mongoose can put a query without tx into the transaction', {
  skip: SLOW,
}, async (t) => {
  await runRecipe(FORGOTTEN, libraries)
  for (const [recipe, server] of [
    ['Sequelize', 'PostgreSQL'],
    ['Mongoose', 'MongoDB'],
  ]) {
    const { lock, target, sell, sold } = await openShop(t, recipe, server)
    const body = async () => {
      await sell()
      throw new RangeError('declined')
    }
    await assert.rejects(lock.transaction(target, body), RangeError)
    await lock.transaction(target, () => sell())
    assert.equal(await sold(), 1)
  }
})
