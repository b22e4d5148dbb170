// The types of the reports about locks. index.d.ts exports them.

/**
 * A snapshot of a lock's state in the backend. It may be out of date when you read it, so never
 * base decisions on it. Fields such as `owner` and `token` are those of the first holder.
 */
export interface LockInfo {
  /** The name of the lock, without prefix or root. */
  name: string
  /**
   * `held` by a lease of fencelock; `cooldown` after a release, until `minHold` is over; `foreign`:
   * held by another lock library.
   */
  state: 'free' | 'held' | 'cooldown' | 'foreign'
  /** The owner id of the holder. A foreign holder has its own value here. */
  owner: string | null
  /** The fencing token of the lease; null for a foreign holder. In JSON, it's a string. */
  token: bigint | null
  /** Milliseconds since the acquire, on ZooKeeper including its wait; null if unknown. */
  heldMs: number | null
  /** Milliseconds until the holder's lease expires; null if it has no limit. */
  ttlLeftMs: number | null
  /** The `metadata` of the holder's lock. */
  metadata: string | null
  /** All leases of the name, oldest first. */
  holders: HolderInfo[]
  /** The server's waiters in queue order, followed by this client's local waiters. */
  queue: WaiterInfo[]
}

/** One lease of a name. */
export interface HolderInfo {
  /** The state, as in {@link LockInfo}. */
  state: 'held' | 'cooldown' | 'foreign'
  /** The owner id. A foreign holder has its own value here. */
  owner: string
  /** The fencing token; null for a foreign holder. */
  token: bigint | null
  /** Milliseconds since the acquire, on ZooKeeper including its wait; null if unknown. */
  heldMs: number | null
  /** Milliseconds until the lease expires; null if it has no limit. */
  ttlLeftMs: number | null
  /** The `limit` of the holder's lock; null for a shared lease. */
  limit: number | null
  /** The `metadata` of the holder's lock. */
  metadata: string | null
  /** The holder's trace context at the acquire, as a `traceparent` header. */
  trace: string | null
}

/** A waiter in a lock's queue. */
export interface WaiterInfo {
  /** The owner id of the waiter. */
  owner: string
  /** Milliseconds since the wait began. */
  waitingMs: number
  /** The `metadata` of the waiter's lock. */
  metadata: string | null
  /** The waiter's trace context, as a `traceparent` header. */
  trace: string | null
}

/** The metrics of one group of locks, since the client connected. */
export interface Stats {
  /** The option `group` of the locks, or their names up to the first `/` or `:`. */
  group: string
  /** The current number of waiters. */
  waiting: number
  /** The current number of held leases. */
  held: number
  /**
   * The number of leases that expired, for lack of a timely renewal or at `maxHold`.
   */
  expired: number
  /** The number of leases that the backend ended early. */
  revoked: number
  /** The number of failed renewals, each of which is retried. */
  renewalFailures: number
  /**
   * Tells for each protection if it is off, because the server or the user lacks a command. All
   * groups of a client have the same values.
   */
  unprotected: Record<'failover' | 'restart' | 'notice' | 'handover', boolean>
  /** The time in which the client's grants paused for safety, which is the same in all groups. */
  pausedTimeMs: number
  /** Wait times by outcome. */
  waitTime: Record<'acquired' | 'timeout' | 'cancelled' | 'unavailable', Histogram>
  /** Hold times of the leases that have ended. */
  useTime: Histogram
  /**
   * The age of the oldest lease, or 0 without one. It keeps rising if a holder hangs. A client
   * always sets this field, but you can leave it out of your own objects.
   */
  oldestLeaseAgeMs?: number
}

/** A histogram of durations. */
export interface Histogram {
  /** The total number of samples. */
  count: number
  /** The sum of all samples, in milliseconds. */
  sumMs: number
  /** The buckets, in ascending order. */
  buckets: Bucket[]
}

/** One bucket of a histogram. */
export interface Bucket {
  /** The bucket's upper bound in milliseconds; null for the last bucket. */
  upToMs: number | null
  /** The number of samples. */
  count: number
  /** The sum of the samples, in milliseconds. */
  sumMs: number
}

/** A failure that a deployment may suffer, and its consequence for locks. */
export interface Guarantee {
  /** The subject, such as `restart`, `memory` or `failover`. */
  subject: string
  /** `risk` if the event can end a lock early, or if no lock can be acquired. */
  safety: 'safe' | 'unknown' | 'risk'
  /** The consequence, in one sentence. */
  text: string
  /** The command or setting that improves the guarantee. */
  remedy: string | null
}
