// The types of the reports about locks. index.d.ts exports them.

/**
 * The state of one name at one instant, as the backend knew it. It may be out of date when you read
 * it, so never base decisions on it. Fields such as `owner` and `token` are those of the first
 * holder.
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
  /** Milliseconds since the acquire; null if unknown. */
  heldMs: number | null
  /** Milliseconds until the holder's lease expires; null if it has no limit. */
  ttlLeftMs: number | null
  /** The `metadata` of the holder's lock. */
  metadata: string | null
  /** All leases of the name, the oldest first. */
  holders: HolderInfo[]
  /** The server's waiters in the order of service, and then this client's local waiters. */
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
  /** Milliseconds since the acquire; null if unknown. */
  heldMs: number | null
  /** Milliseconds until the lease expires; null if it has no limit. */
  ttlLeftMs: number | null
  /** The `limit` of the holder's lock; null for a shared lease. */
  limit: number | null
  /** The `metadata` of the holder's lock. */
  metadata: string | null
  /** The trace that acquired the lease, in the format of the header `traceparent`. */
  trace: string | null
}

/** One waiter of a queue. */
export interface WaiterInfo {
  /** The owner id of the waiter. */
  owner: string
  /** Milliseconds since the wait began. */
  waitingMs: number
  /** The `metadata` of the waiter's lock. */
  metadata: string | null
  /** The trace that waits, in the format of the header `traceparent`. */
  trace: string | null
}

/** The stats of the locks of one group, since the client connected. */
export interface Stats {
  /** The option `group` of the locks, or their names up to the first `/`. */
  group: string
  /** The number of waiters that wait now. */
  waiting: number
  /** The number of leases held now. */
  held: number
  /**
   * The number of leases lost because they expired: no renewal came in time, or `maxHold` was over.
   */
  expired: number
  /** The number of leases that the backend ended early. */
  revoked: number
  /** The number of failed renewals. Each one is tried again. */
  renewalFailures: number
  /** The length of waits, by outcome. */
  waitTime: Record<'acquired' | 'timeout' | 'cancelled' | 'unavailable', Histogram>
  /** The time for which ended leases were held. */
  useTime: Histogram
}

/** Durations, sorted into buckets. */
export interface Histogram {
  /** The number of all samples. */
  count: number
  /** The sum of all samples, in milliseconds. */
  sumMs: number
  /** The buckets, the shortest durations first. */
  buckets: Bucket[]
}

/** Samples of about the same duration. */
export interface Bucket {
  /** The longest duration in this bucket, in milliseconds; null for the last bucket. */
  upToMs: number | null
  /** The number of samples. */
  count: number
  /** Their sum in milliseconds. */
  sumMs: number
}

/** One event that a deployment may suffer, and its consequence for locks. */
export interface Guarantee {
  /** The subject, such as `restart`, `memory` or `failover`. */
  subject: string
  /** `risk` if the event can end a lock early, so that two holders have it for a while. */
  safety: 'safe' | 'unknown' | 'risk'
  /** The consequence, in one sentence. */
  text: string
  /** The command or setting that improves the guarantee. */
  remedy: string | null
}
