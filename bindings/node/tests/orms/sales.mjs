// The sale of one unit in each library of examples/node/frameworks/adapters.mjs. An entry takes
// the `names` of libraries.mjs, and returns the body of a transaction.

import { eq } from 'drizzle-orm'

export const SALES = {
  'Prisma 8'() {
    return async (tx) => {
      const product = tx.orm.public.Product.where({ id: 123 })
      const { stock } = await product.first()
      if (stock > 0) await product.updateFirst({ stock: stock - 1 })
    }
  },

  Drizzle({ product }) {
    return async (tx) => {
      const [{ stock }] = await tx.select().from(product).where(eq(product.id, 123))
      if (stock > 0)
        await tx
          .update(product)
          .set({ stock: stock - 1 })
          .where(eq(product.id, 123))
    }
  },

  'Drizzle on SQLite'({ product }) {
    return async (tx) => {
      const [{ stock }] = await tx.select().from(product).where(eq(product.id, 123))
      if (stock > 0)
        await tx
          .update(product)
          .set({ stock: stock - 1 })
          .where(eq(product.id, 123))
    }
  },

  TypeORM({ Product }) {
    return async (manager) => {
      const product = await manager.findOneByOrFail(Product, { id: 123 })
      if (product.stock > 0) await manager.save(Product, { ...product, stock: product.stock - 1 })
    }
  },

  Sequelize({ Product }) {
    return async (transaction) => {
      const product = await Product.findByPk(123, { transaction })
      if (product.stock > 0) await product.update({ stock: product.stock - 1 }, { transaction })
    }
  },

  Knex() {
    return async (trx) => {
      const { stock } = await trx('product').where({ id: 123 }).first()
      if (stock > 0)
        await trx('product')
          .where({ id: 123 })
          .update({ stock: stock - 1 })
    }
  },

  Kysely() {
    return async (trx) => {
      const { stock } = await trx
        .selectFrom('product')
        .selectAll()
        .where('id', '=', 123)
        .executeTakeFirstOrThrow()
      if (stock > 0)
        await trx
          .updateTable('product')
          .set({ stock: stock - 1 })
          .where('id', '=', 123)
          .execute()
    }
  },

  Mongoose({ Product }) {
    return async (session) => {
      const product = await Product.findById(123).session(session)
      if (product.stock > 0) await product.set({ stock: product.stock - 1 }).save()
    }
  },

  "MongoDB's driver"({ db }) {
    return async (session) => {
      const products = db.collection('product')
      const { stock } = await products.findOne({ _id: 123 }, { session })
      if (stock > 0)
        await products.updateOne({ _id: 123 }, { $set: { stock: stock - 1 } }, { session })
    }
  },
}
