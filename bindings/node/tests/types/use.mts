// Code that users may and may not write. It is compiled and never run.

import fencelock, {
  type Adapter,
  type Client,
  connect,
  connectSync,
  type ErrorCode,
  FencelockError,
  type Lease,
  type Lock,
  type LockInfo,
  LockLostError,
  LockTimeoutError,
} from 'fencelock'

const client: Client = await connect('redis://127.0.0.1/', { requestTimeout: 500, prefix: 'a:' })
const lock = client.lock('orders/42', { ttl: 30_000, renew: true, maxHold: 60_000 })

const readers: Lock = client.lock('stock', { shared: true })
const both: Lock = client.lockAll(['a', 'b'], { limit: 3, minHold: 5000 })
const tokens: Record<string, bigint> = (await both.acquire()).tokens

const given: number = await lock.using(
  async (lease) => {
    await fetch('http://127.0.0.1/', { signal: lease.signal })
    lease.check()
    return 7
  },
  { timeout: 5000, signal: AbortSignal.timeout(1000) },
)
const sold: boolean = await lock.transaction(
  { connect() {}, totalCount: 0 },
  async (connection: { query(sql: string): Promise<{ rowCount: number }> }, lease) => {
    lease.check()
    return (await connection.query('SELECT 1')).rowCount === 1
  },
  { timeout: 5000 },
)

interface Tx {
  query(text: string, values?: string[]): Promise<{ stock: number }[]>
}
declare const orm: { transaction<T>(work: (tx: Tx) => Promise<T>): Promise<T> }
const shop: Adapter<Tx> = {
  dialect: 'postgresql',
  begin: (work) => orm.transaction(work),
  execute: (tx, { text, values }) => tx.query(text, values),
}
const rows: { stock: number }[] = await both.transaction(shop, (tx) => tx.query('SELECT 1'), {
  evictStale: true,
})
console.log(rows.length)
const joined: { stock: number }[] = await lock.transaction(shop, async (tx) => {
  await both.transaction(shop, () => {}, { separate: true })
  return both.transaction(tx, (inner) => inner.query('SELECT 1'))
})
console.log(joined.length)
// @ts-expect-error: an adapter needs all its members
lock.transaction({ dialect: 'postgresql', begin: shop.begin }, () => {})
// @ts-expect-error: a URL is no target
lock.transaction('postgresql://db/', () => {})
// @ts-expect-error: the body gets the adapter's transaction
lock.transaction(shop, (tx) => tx.update())
// @ts-expect-error: MongoDB has commands, not SQL
lock.transaction<void, Tx>({ ...shop, dialect: 'mongodb', execute: (_, { sql }) => sql }, () => {})

const plain: string = await lock.using(() => 'a')

async function block(): Promise<bigint> {
  await using inner = await connect()
  await using lease = await inner.lock('a').acquire({ timeout: 5000 })
  using blocking = inner.lock('b').acquireSync({ timeout: 5000 })
  return lease.token + blocking.token
}

const maybe: Lease | null = await lock.tryAcquire()
if (maybe?.held && !maybe.lost && maybe.remaining > 0) await maybe.renew()
maybe?.releaseSync()

try {
  await lock.acquire({ timeout: 0 })
} catch (error) {
  if (error instanceof LockTimeoutError) {
    const code: 'TIMEOUT' = error.code
    console.log(code)
  } else if (error instanceof LockLostError || error instanceof FencelockError) {
    const code: ErrorCode = error.code
    console.log(code)
  }
}

const info: LockInfo = await client.inspect('a')
const shown: [bigint | null, number | null, (number | null)[], string[]] = [
  info.token,
  info.ttlLeftMs,
  info.holders.map((holder) => holder.limit),
  info.queue.map((waiter) => waiter.owner),
]
console.log(
  given,
  sold,
  plain,
  readers.name,
  tokens,
  await block(),
  shown,
  fencelock.version,
  connectSync('memory:').closed,
)

// @ts-expect-error: only a client creates a lock
new fencelock.Lock()
// @ts-expect-error: a time is a number, not a text
client.lock('a', { ttl: '30s' })
// @ts-expect-error: unknown option
lock.acquire({ timeoutMs: 5 })
// @ts-expect-error: a blocking wait can't be aborted
lock.acquireSync({ signal: AbortSignal.abort() })
// @ts-expect-error: unknown layout
connect('zookeeper://a', { nodeLayout: 'other' })
// @ts-expect-error: read-only
client.closed = true
