// The scenarios of test_wasm.py. Each runs in every host, and returns what it has seen.

import { setTimeout as sleep } from 'node:timers/promises'
import { connect } from 'fencelock-wasm'
import pg from 'pg'
import readme from './readme.mjs'

/** Returns the code and the message of the error of `work`, or `ok`. */
async function failure(work) {
  try {
    await work()
    return 'ok'
  } catch (error) {
    return `${error.code}: ${error.message}`
  }
}

async function withClient(url, work) {
  const client = await connect(url)
  try {
    return await work(client)
  } finally {
    await client.close()
  }
}

export const SCENARIOS = {
  connect: (url) => failure(() => withClient(url, (client) => client.lock('a').using(() => {}))),

  // Only the promise for `waitUntil` outlives a caller that disconnects, so it must do all the work.
  async readme(url) {
    let kept
    const response = readme.fetch(null, { REDIS_URL: url }, { waitUntil: (work) => (kept = work) })
    if ((await kept) !== (await response)) throw new Error('waitUntil did not get the work')
    return (await response).text()
  },

  /** Takes the URL from the environment, and holds the lock while other requests wait for it. */
  overlap(url, name) {
    process.env.FENCELOCK_URL = url
    const options = { timeout: 20_000, signal: new AbortController().signal }
    const hold = (client) => client.lock(name).using(() => sleep(500), options)
    const result = failure(() => withClient(undefined, hold))
    delete process.env.FENCELOCK_URL
    return result
  },

  renewal: (url, name) =>
    withClient(url, (client) =>
      client.lock(name, { ttl: 2000 }).using(async (lease) => {
        await sleep(5000)
        return [lease.held, (await client.inspect(name)).token === lease.token]
      }),
    ),

  extension: (url, name) =>
    withClient(url, (client) =>
      client.lock(name, { renew: false }).using(async (lease) => {
        const invalid = [0, -1, Number.NaN, Number.POSITIVE_INFINITY]
        const rejected = await Promise.all(invalid.map((ttl) => failure(() => lease.renew(ttl))))
        await lease.renew(600_000)
        await lease.renew(100)
        await sleep(150)
        return [rejected, lease.remaining]
      }),
    ),

  busy: (url, name) =>
    withClient(url, async (client) => {
      const lease = await client.lock(name, { ttl: 1000 }).acquire()
      for (const end = Date.now() + 1500; Date.now() < end;);
      return [lease.held, lease.signal.aborted, await failure(() => lease.release())]
    }),

  broken: (url, name) =>
    withClient(url, async (client) => {
      const lease = await client.lock(name, { ttl: 6000 }).acquire()
      const { signal } = lease
      await withClient(url, (admin) => admin.forceRelease(name))
      await failure(() => sleep(60_000, undefined, { signal }))
      return [signal.reason.message, await failure(() => lease.check())]
    }),

  /** Two loops of calls that end at once must let the holder's timer fire. */
  polling: () =>
    withClient('memory:polling', async (client) => {
      const lock = client.lock('a')
      const holder = lock.using(() => sleep(50))
      const poll = async () => {
        while ((await client.inspect('a')).state !== 'free');
      }
      await Promise.all([holder, poll(), poll()])
      return failure(() => client.lockAll(new Array(2)))
    }),

  blocking: (url, name) =>
    withClient(url, async (client) => {
      const lock = client.lock(name)
      const acquired = await failure(() => lock.acquireSync())
      const lease = await lock.acquire()
      const released = await failure(() => lease.releaseSync())
      return [acquired, released, await failure(() => lock.using(() => {}, { timeout: 20_000 }))]
    }),

  /** Four clients sell 20 units. Then a holder whose lock has passed on tries to write. */
  async transaction(url, name, database) {
    const pool = new pg.Pool({ connectionString: database })
    const sell = async (connection) => {
      const [{ stock }] = (await connection.query('SELECT stock FROM product')).rows
      if (stock === 0) return false
      await connection.query('UPDATE product SET stock = $1', [stock - 1])
      return true
    }
    const buyer = async (client) => {
      let sold = 0
      while (await client.lock(name).transaction(pool, sell)) sold += 1
      return sold
    }
    const sold = await Promise.all([1, 2, 3, 4].map(() => withClient(url, buyer)))
    const stale = await withClient(url, async (client) => {
      const lease = await client.lock(name).acquire()
      await withClient(url, (admin) => admin.forceRelease(name))
      await client.lock(name).transaction(pool, sell)
      return failure(() => lease.transaction(pool, sell))
    })
    await pool.end()
    return [sold.reduce((sum, count) => sum + count), stale]
  },

  /** A commit hook tries a stale lease, the lock, and the lease of its transaction. */
  hook: (url, name, database) =>
    withClient(url, async (client) => {
      const pool = new pg.Pool({ connectionString: database })
      const lock = client.lock(name)
      const stale = await lock.acquire()
      await withClient(url, (admin) => admin.forceRelease(name))
      const lease = await lock.acquire()
      const seen = []
      async function begin(work) {
        const connection = await pool.connect()
        await connection.query('BEGIN')
        await work(connection)
        await connection.query('COMMIT')
        connection.release()
        for (const source of [stale, lock, lease]) {
          seen.push(await failure(() => source.transaction(pool, () => {})))
        }
      }
      const execute = (connection, { text, values }) => connection.query(text, values)
      await lease.transaction({ dialect: 'postgresql', begin, execute }, () => {})
      await lease.release()
      await pool.end()
      return seen
    }),

  generator: () =>
    withClient('memory:generator', async (client) => {
      const bodies = [function* () {}, async function* () {}]
      const use = (body) => failure(() => client.lock('a').using(body))
      return [await Promise.all(bodies.map(use)), (await client.inspect('a')).state]
    }),

  buy: (url, name, shop) =>
    withClient(url, async (client) => {
      const ask = async (body) => (await fetch(shop, { method: 'POST', body })).json()
      const sell = async ({ token }) => {
        const stock = await ask(`read ${token}`)
        if (stock > 0) await ask(`write ${stock - 1}`)
        return stock > 0
      }
      await ask('ready')
      while (await client.lock(name).using(sell));
      return 'sold out'
    }),
}
