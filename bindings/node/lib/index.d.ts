/// <reference lib="esnext.disposable" />

import type { Adapter, Pool } from './fence/targets.js'
import type { Guarantee, HolderInfo, LockInfo, Stats } from './info.js'

export * from './fence/targets.js'
export * from './info.js'

/** The version of this package. */
export const version: string

/** Options of a client. Times are in milliseconds. */
export interface ClientOptions {
  /** The timeout for the first connection: 1 ms to 1 h, default 5000. */
  connectTimeout?: number
  /** The timeout of one request: 1 ms to 1 h, default 2000, or 10000 on MongoDB. */
  requestTimeout?: number
  /**
   * If `true`, `connect` returns at once and the first request connects, so that a service can
   * start before its backend.
   */
  lazy?: boolean
  /** The key prefix (Redis), default `fencelock:`. */
  prefix?: string
  /**
   * The number of replicas that must confirm each acquire and renewal (Redis). With `'auto'`, only
   * an acquire waits, for one replica, and only if any is online and has reported its progress.
   * The default is `'auto'` with Sentinel and Cluster, and otherwise 0.
   */
  replicas?: number | 'auto'
  /**
   * How long new locks wait after a restart or failover, so that holders can restore the locks that
   * Redis has forgotten (Redis): 0 to 5 min, default 1500, and the same for all clients of a lock.
   * 0 turns off the wait and the restores, for tests and for servers that never lose a write.
   */
  restartGrace?: number
  /**
   * The longest ttl of a lock, the same for all clients (Redis quorum): 3 s to 24 h,
   * default 30 000.
   */
  longestTtl?: number
  /** The collection with the locks (MongoDB), as `database.collection`. */
  collection?: string
  /** The parent node of the locks (ZooKeeper), default `/fencelock`. */
  root?: string
  /**
   * The lock library that your other services use (ZooKeeper), default `curator`, so that its locks
   * and fencelock's exclude each other. Once you set it, a lock's name can't contain `/` or `%`, so
   * the parents of the lock's node belong in `root`.
   */
  nodeLayout?: 'curator' | 'kazoo' | 'curator-rw' | 'kazoo-rw' | 'plain'
  /** The user name for the servers, which replaces the one in the URL unless it is empty. */
  username?: string
  /**
   * The password for the servers, which replaces the one in the URL unless it is empty. It needs no
   * percent-encoding, and never appears in a message.
   */
  password?: string
  /** A file with the password, which is reread for each new connection, like the TLS files. */
  passwordFile?: string
  /** A PEM file with the CA certificates that replace the system's (Redis, ZooKeeper). */
  tlsCa?: string
  /** A PEM file with the client certificate (Redis, ZooKeeper). */
  tlsCert?: string
  /** A PEM file with the key of that certificate. */
  tlsKey?: string
  /** The user for the sentinels (Redis). */
  sentinelUser?: string
  /** The password for the sentinels (Redis). */
  sentinelPassword?: string
}

/** Options of a lock. Times are in milliseconds. */
export interface LockOptions {
  /**
   * Limits the wait of `acquire`, `using` and `transaction`, unless the call has its own `timeout`:
   * 0 to 10 years, default forever. 0 makes one attempt. `tryAcquire` ignores this option.
   */
  timeout?: number
  /**
   * The time for which the backend keeps a lease without renewal: 100 ms to 24 h, default 30 000.
   */
  ttl?: number
  /** If `false`, the lease ends after `ttl` unless you call {@link Lease.renew}. */
  renew?: boolean
  /**
   * The longest time for which a lease may be held, even if its holder hangs or misses the release:
   * at least 100 ms. It never changes `ttl`.
   */
  maxHold?: number
  /**
   * The shortest time for which the lock stays taken after the acquire: up to 24 h. An earlier
   * release still returns at once. Use it for a short job that only one of your servers should run.
   * This time only applies after a release, so keep `maxHold` above it. `tryAcquire` then waits 5 to
   * 30 s for a stalled server, so that the job still runs (`core/docs/jobs.md`).
   */
  minHold?: number
  /**
   * The number of leases that may exist at the same time: 1 to 1 000 000, default 1, an exclusive
   * lock.
   */
  limit?: number
  /**
   * Makes the lock a reader. Readers share the name, but exclude an exclusive holder.
   */
  shared?: boolean
  /**
   * If `true`, the lock returns to the server's queue after each caller. If all callers of an
   * exclusive lock are fair, a client's next caller waits for the holder and at most two more
   * callers of each other client, which isn't FIFO across clients. By default, clients take turns,
   * which is faster under contention: a release passes the lock to this client's next waiter, for
   * a short turn (`core/docs/guarantees.md`). Readers, semaphores, and locks with `minHold` or
   * without renewals are always fair, as are all locks on `file:` and `memory:`.
   */
  fair?: boolean
  /** A short text that `inspect` shows; default: host, process id, language. */
  metadata?: string
  /** The group in `stats` that counts this lock; default: the name up to its first `/` or `:`. */
  group?: string
}

/** The timeout of a wait. */
export interface WaitOptions {
  /**
   * Milliseconds, at most 10 years. 0 makes one attempt, which can succeed. The default is the
   * lock's {@link LockOptions.timeout}.
   */
  timeout?: number
}

/** The timeout of a wait, and a signal that ends it. */
export interface AcquireOptions extends WaitOptions {
  /** Ends the wait when it is aborted. The call then rejects with the signal's reason. */
  signal?: AbortSignal
}

/** Options of {@link Lock.transaction} and {@link Lease.transaction}. */
export interface TransactionOptions {
  /**
   * Milliseconds for all waits before the body: for the lock, for a connection and at the fence
   * row. A connection always gets at least a second, and MySQL counts the wait at the row in whole
   * seconds. The default is the lock's {@link LockOptions.timeout}, or forever on a lease.
   */
  timeout?: number
  /**
   * Ends those waits when it is aborted, so that the call rejects with the signal's reason and
   * never runs the body. An abort has no effect once the body has begun.
   */
  signal?: AbortSignal
  /**
   * If `true`, ends the database session of a holder whose lock has expired, after a wait of one
   * second at the fence row. That holder's transaction rolls back. No effect on SQLite and MongoDB.
   */
  evictStale?: boolean
  /** The isolation level, for a pool. An adapter chooses the level in its `begin`. */
  isolation?: 'read committed' | 'repeatable read' | 'serializable'
  /**
   * If `true`, a call that begins in another body on the same target gets its own connection and
   * transaction. Set it in work that a shared queue may run for several requests.
   */
  separate?: boolean
}

/**
 * The work of a transaction. `tx` is your library's own object. Only queries on `tx` are fenced, so
 * read and write there, and await each query before you return. Don't keep `tx` for later.
 *
 * Savepoints work, but if you commit or roll back yourself, the call can fail with UnfencedError or
 * your library's error even though your writes are stored. After a deadlock on MySQL or MariaDB,
 * later statements roll back on a `mysql2` pool, but with an adapter, each of them commits.
 */
export type TransactionBody<Tx, T> = (tx: Tx, lease: Lease) => T | PromiseLike<T>

/**
 * Connects to a backend: `redis://…`, `unix://…`, `redis-cluster://…`, `redis-sentinel://…`,
 * `redis-quorum://…`, the same with TLS as `rediss…`, `mongodb://…`, `mongodb+srv://…`,
 * `zookeeper://…`, `file:///dir` for the processes of one machine, and `memory:` or `memory:NAME`
 * for this process and its workers.
 *
 * Without a URL, it reads the environment variable FENCELOCK_URL. It performs one handshake, so
 * that a wrong setting fails fast. These options override those in the URL (`fl.prefix=…` and so
 * on).
 *
 * Rejects with InvalidArgumentError, UnsupportedError, AuthFailedError, or UnavailableError within
 * the connect timeout.
 */
export function connect(url?: string | null, options?: ClientOptions): Promise<Client>

/** Works like {@link connect}, but blocks this thread. Meant for scripts. */
export function connectSync(url?: string | null, options?: ClientOptions): Client

/** The options of {@link Client.close}. */
export interface CloseOptions {
  /**
   * Also releases all leases, even after a plain close. Their holders see a loss, but another
   * holder can enter before they stop, so use it only where no work can be left, such as after a
   * test.
   */
  force?: boolean
}

/**
 * The connections to one backend, with one watchdog for all locks. {@link connect} returns it.
 *
 * A client doesn't keep the process alive, and a normal exit releases all leases.
 */
export class Client implements AsyncDisposable, Disposable {
  private constructor()

  /**
   * Creates a lock, without acquiring it or doing any I/O. Throws InvalidArgumentError, or
   * UnsupportedError if the backend lacks an option.
   */
  lock(name: string, options?: LockOptions): Lock

  /**
   * Creates a lock over several names, which it acquires together or not at all. The options apply
   * to each name.
   *
   * All clients acquire the names in sorted order, so two such locks never wait for each other.
   * If you lose one name, the others stay locked until your release or their deadline.
   * {@link Lease.tokens} has a token for each name.
   */
  lockAll(names: readonly string[], options?: LockOptions): Lock

  /**
   * Takes over the lease behind a string from `Lease.detach`, in any process and language. Only one
   * resume succeeds. The new lease has a full ttl and a higher token, and `maxHold` starts again.
   *
   * Rejects with LockLostError if the lease was already resumed or has ended, and with
   * InvalidArgumentError if the string is damaged, or belongs to another prefix or kind of backend.
   * The other errors are those of `acquire` without a timeout.
   */
  resume(detached: string): Promise<Lease>

  /**
   * Returns the state of one name in the backend. Rejects with UnavailableError and the other
   * errors of `acquire`.
   */
  inspect(name: string): Promise<LockInfo>

  /**
   * Returns all locks of this backend and prefix that have a holder or a waiter. This scans all
   * keys, so use it only for administration.
   */
  list(): Promise<LockInfo[]>

  /**
   * Returns the stats of this client in this process, by group of locks. No I/O.
   * `fencelock/opentelemetry` exports them.
   */
  stats(): Stats[]

  /**
   * Returns the deployment's guarantees, such as whether locks survive a restart, memory pressure
   * or a failover. It queries the servers, some of which don't reveal all their settings, and
   * acquires a lock `fencelock-doctor-ID` as a test.
   */
  guarantees(): Promise<Guarantee[]>

  /**
   * Ends all leases of the name, including those of other clients. Returns `false` if there were
   * none.
   *
   * Use it only in emergencies, because the former holder keeps working alongside the next one
   * until it finds out. This client's own leases are lost at once, even if the call fails, except
   * those of `lockAll`.
   */
  forceRelease(name: string): Promise<boolean>

  /**
   * Ends only the lease that {@link inspect} shows with this token: one permit, one reader, or the
   * exclusive holder. If that lease has already ended, the call changes nothing and returns
   * `false`, so it spares a successor and a cooldown.
   *
   * The token can also be its string, as in JSON. A token that is `null` or `undefined`, as for a
   * foreign holder, is rejected with InvalidArgumentError.
   */
  forceRelease(name: string, token: bigint | string | number): Promise<boolean>

  /**
   * Ends all waits and rejects new requests with ClosedError. The connections close after the last
   * lease has ended.
   *
   * Held leases work as before, so running work keeps its lock. The call emits one warning that
   * names such locks, but doesn't wait for them, so it resolves within 500 ms. Closing a client
   * again is harmless.
   */
  close(options?: CloseOptions): Promise<void>

  /** Works like {@link close}, but blocks this thread. Meant for scripts. */
  closeSync(options?: CloseOptions): void

  /** True once the client was closed. */
  readonly closed: boolean;

  /** Closes the client at the end of a block: `await using client = await connect(url)`. */
  [Symbol.asyncDispose](): Promise<void>

  /** Closes the client at the end of a block: `using client = connectSync(url)`. */
  [Symbol.dispose](): void
}

/**
 * A distributed lock. Creating one doesn't acquire anything, and each acquire returns a new lease.
 */
export class Lock {
  private constructor()

  /** The name of the lock. */
  readonly name: string

  /**
   * Waits for the lock, and keeps the process alive meanwhile.
   *
   * A burst of calls or a slow server can delay the end of the wait, within the bounds in
   * `core/docs/api.md`, and may cause an UnavailableError.
   * In an outage, the call retries until its timeout, or for 30 s without one.
   *
   * Rejects with LockTimeoutError, UnavailableError, AuthFailedError, ConflictError,
   * UnsupportedError, ClosedError, InvalidArgumentError, or the signal's reason. A failed acquire
   * leaves nothing behind.
   */
  acquire(options?: AcquireOptions): Promise<Lease>

  /** Acquires the lock if it is free and has no waiters, else returns null. Never queues. */
  tryAcquire(): Promise<Lease | null>

  /**
   * Runs `body` with the lock held, then releases the lock. Returns the result of `body`, but
   * rejects a generator or an Observable with InvalidArgumentError, because its code would run
   * without the lock. Return `lastValueFrom(observable)` instead of an Observable.
   *
   * If the lease was lost, the call rejects with LockLostError, also if `body` threw an error that
   * has the loss among its causes, such as an AbortError from {@link Lease.signal}. After any other
   * error of `body`, the call rejects with that error, and the loss is its last `cause`. That
   * includes the errors of libraries that drop the signal's reason, as axios does. To get
   * LockLostError from them, add `.finally(() => lease.check())` to the call.
   *
   * If the backend doesn't reply to the release, fencelock only emits a warning, and retries in the
   * background until the deadline.
   */
  using<T>(body: (lease: Lease) => T | PromiseLike<T>, options?: AcquireOptions): Promise<T>

  /**
   * Runs a database transaction under the lock, and releases the lock after the commit. Returns the
   * result of `body`, but rolls back and rejects with InvalidArgumentError for a generator or an
   * Observable. Return `lastValueFrom(observable)` instead of an Observable.
   *
   * Other holders wait for your commit in the database, even if the lock expires first. Your
   * database needs a small table for that, which `fencelock fence postgresql` prints.
   *
   * The lock must be exclusive, and may have several names. It is free when the call returns.
   *
   * A call inside the body with other names and the same target rejects with InvalidArgumentError,
   * because a shared queue may be running another request's call. Pass the body's `tx` as its
   * target to join, or set {@link TransactionOptions.separate}. A call on another target has its
   * own transaction. Without a timeout, a nested call waits for a connection for 5 s.
   *
   * A joined call keeps its lock until the outer commit, and its writes commit then too, so start
   * unrelated work afterwards. Await it before you use `tx` again. If its body throws, the whole
   * transaction rolls back, even if you catch the error. Adding a name this way needs READ
   * COMMITTED, which with a MySQL adapter must be the session's level. On PostgreSQL, the whole
   * transaction also fails if a stale holder blocks the added name for over a second.
   *
   * A call inside the body with one of the same names is independent, and waits for the commit.
   * Without a timeout, it rejects with LockTimeoutError if the body still runs after 5 s. To
   * re-enter, use {@link Lease.transaction} on the body's lease.
   *
   * Rejects with the errors of {@link acquire}, of `body` and of your driver, and with these:
   *
   * - LockLostError if the error of `body` has the loss among its causes, as in {@link using}
   * - UnfencedError if the transaction ended or failed inside the body, or on a replica
   * - UnsupportedError if the table is missing
   * - InvalidArgumentError if the transaction could read data that is older than the lock
   *
   * fencelock adds no error after the commit, even if the lease was lost.
   */
  transaction<T, Tx>(
    adapter: Adapter<Tx>,
    body: TransactionBody<Tx, T>,
    options?: TransactionOptions,
  ): Promise<T>

  /**
   * Runs the transaction on a connection from a pool. The body may use savepoints, but must not
   * begin, commit or roll back on that connection, or release it.
   */
  // biome-ignore lint/suspicious/noExplicitAny: this package doesn't depend on the drivers
  transaction<T, Connection = any>(
    pool: Pool,
    body: TransactionBody<Connection, T>,
    options?: TransactionOptions,
  ): Promise<T>

  /**
   * Joins the transaction of the running body that received `tx`. Such calls run one after another,
   * and if one of them throws, the whole transaction rolls back.
   */
  transaction<T, Tx extends object>(
    tx: Tx & { dialect?: object },
    body: TransactionBody<Tx, T>,
    options?: TransactionOptions,
  ): Promise<T>

  /**
   * Works like {@link acquire}, but blocks this thread. Meant for scripts. If this thread holds the
   * lock itself, it can't release the lock meanwhile. Renewals continue.
   */
  acquireSync(options?: WaitOptions): Lease

  /** Works like {@link tryAcquire}, but blocks this thread. Meant for scripts. */
  tryAcquireSync(): Lease | null
}

/**
 * A held lock. Any code that has the lease may release it.
 *
 * Garbage collection doesn't release a lease that you forget, because the work may still be
 * running. You get a warning with its name, and the lease lasts until `maxHold`, a forced close or
 * the exit of the process. It doesn't keep the process alive.
 */
export class Lease implements AsyncDisposable, Disposable {
  private constructor()

  /** The name of the lock. */
  readonly name: string

  /** The owner id, 32 hexadecimal digits, as `inspect` shows it. */
  readonly owner: string

  /**
   * The fencing token: greater than every earlier token of this name, with the rare exceptions of
   * guarantee G3. `JSON.stringify` rejects a bigint, so send `String(lease.token)`.
   *
   * Only tokens of exclusive locks show which holder is newer. Readers and holders of a semaphore
   * run concurrently, so your database must not reject the lower of their tokens.
   */
  readonly token: bigint

  /** The fencing token of each name, for a lock over several names. */
  readonly tokens: Record<string, bigint>

  /** True while the lock is yours, and false after a release. It only reads the clock. */
  readonly held: boolean

  /**
   * True once the lease is lost, which is final. Computed from the clock, without I/O.
   *
   * If Redis forgets the lease in a restart or failover, fencelock keeps others out until you
   * release it. Outside a block, you may never release, so that protection ends within a ttl once
   * you have seen the loss in any way, even through `signal`. After a flush, only a block keeps
   * others out.
   */
  readonly lost: boolean

  /** Milliseconds for which the lock is guaranteed to stay yours, even if renewals fail. */
  readonly remaining: number

  /**
   * A signal that is aborted with a LockLostError when the lease is lost. That happens by the
   * deadline, even if the server doesn't reply, as soon as the event loop is free. A release never
   * aborts it.
   */
  readonly signal: AbortSignal

  /**
   * Throws LockLostError unless the lock is held. Use it between two steps of your work. No I/O.
   * If the server forgets the lock, this check can still pass for a while, so await `renew()`
   * before an irreversible step.
   */
  check(): void

  /**
   * Extends the lease to `ttl` milliseconds from now, by default the lock's ttl. It never shortens
   * the lease, nor extends it beyond `maxHold`. Unlike `check()`, it asks the server, so await it
   * before an irreversible step. With `renew: false`, it also keeps the lease alive.
   *
   * Rejects with LockLostError if the lock is no longer yours, and with InvalidArgumentError if
   * `ttl` is below 100 ms or above 24 h. After an outage of 30 s it rejects with UnavailableError,
   * and the lease lasts until its deadline.
   */
  renew(ttl?: number): Promise<void>

  /**
   * Stops the renewals, and resolves to a credential-free string for `Client.resume`. The lock
   * stays held for a full ttl, so call `renew(ttl)` first if you need longer. This object then
   * behaves like a released lease, so the end of its block leaves the lock alone.
   *
   * Rejects with UnsupportedError unless this is an exclusive lease of one name, on Redis without a
   * quorum, MongoDB or `memory:`, and with InvalidArgumentError inside a transaction. The other
   * errors are those of `renew`. A failed call doesn't end the lease or its renewals.
   */
  detach(): Promise<string>

  /**
   * Runs a database transaction under this lease, which can run several. See {@link
   * Lock.transaction}. Inside a body that has this lease, the call re-enters, and joins the
   * transaction on the same target. A commit hook must use this lease too, instead of the lock.
   *
   * Rejects with LockLostError, without writing anything, if another holder has fenced a
   * transaction since the lease began.
   */
  transaction<T, Tx>(
    adapter: Adapter<Tx>,
    body: TransactionBody<Tx, T>,
    options?: TransactionOptions,
  ): Promise<T>

  /** Runs the transaction on a connection from a pool. */
  // biome-ignore lint/suspicious/noExplicitAny: this package doesn't depend on the drivers
  transaction<T, Connection = any>(
    pool: Pool,
    body: TransactionBody<Connection, T>,
    options?: TransactionOptions,
  ): Promise<T>

  /**
   * Joins the transaction of the running body that received `tx`. Such calls run one after another,
   * and if one of them throws, the whole transaction rolls back.
   */
  transaction<T, Tx extends object>(
    tx: Tx & { dialect?: object },
    body: TransactionBody<Tx, T>,
    options?: TransactionOptions,
  ): Promise<T>

  /**
   * Releases the lock and hands it to the next waiter. `held` is false as soon as you call it. A
   * second call does nothing after a success, and retries after an error.
   *
   * Rejects with LockLostError if the lease had already ended. Rejects with UnavailableError if an
   * outage outlasts the lease or lasts for 30 s, in which case the release continues in the
   * background until the deadline.
   */
  release(): Promise<void>

  /** Works like {@link release}, but blocks this thread. Meant for scripts. */
  releaseSync(): void

  /**
   * Releases the lock at the end of a block, like {@link Lock.using}:
   * `await using lease = await lock.acquire()`.
   *
   * If the block threw an error and the lease was lost, you get both in a SuppressedError.
   */
  [Symbol.asyncDispose](): Promise<void>

  /** Releases the lock at the end of a block: `using lease = lock.acquireSync()`. */
  [Symbol.dispose](): void
}

/** The stable codes of errors, the same in every language. */
export type ErrorCode =
  | 'TIMEOUT'
  | 'LOST'
  | 'CANCELLED'
  | 'CLOSED'
  | 'FORKED'
  | 'INVALID_ARGUMENT'
  | 'UNSUPPORTED'
  | 'UNAVAILABLE'
  | 'AUTH_FAILED'
  | 'CONFLICT'
  | 'UNFENCED'
  | 'INTERNAL'

/**
 * The base of all errors of this package. The message is one line that names the lock and the fix.
 * It hides the password of your URL, unless you pass that URL as another argument.
 */
export class FencelockError extends Error {
  /** The stable code of the error, for programs. */
  readonly code: ErrorCode
}

/** The wait for the lock timed out, and left nothing behind. */
export class LockTimeoutError extends FencelockError {
  /** Always `TIMEOUT`. */
  readonly code: 'TIMEOUT'
  /**
   * The holder at that time; null if the lock was just free, or the backend didn't reply in time.
   */
  readonly holder: HolderInfo | null
  /** The number of waiters ahead of this one in the queue. */
  readonly ahead: number | null
}

/**
 * The lease is lost for good, because its deadline has passed or the backend has dropped it.
 */
export class LockLostError extends FencelockError {
  /** Always `LOST`. */
  readonly code: 'LOST'
}

/** The call was cancelled. An aborted acquire rejects with the signal's reason instead. */
export class CancelledError extends FencelockError {
  /** Always `CANCELLED`. */
  readonly code: 'CANCELLED'
}

/** The client has been closed, or the process is exiting. */
export class ClosedError extends FencelockError {
  /** Always `CLOSED`. */
  readonly code: 'CLOSED'
}

/** An error that never occurs in Node, because Node doesn't fork its process. */
export class ForkedError extends FencelockError {
  /** Always `FORKED`. */
  readonly code: 'FORKED'
}

/** A name, option, timeout or URL is invalid. The message lists the allowed values. */
export class InvalidArgumentError extends FencelockError {
  /** Always `INVALID_ARGUMENT`. */
  readonly code: 'INVALID_ARGUMENT'
}

/** This version doesn't support the server, the URL scheme or the stored layout. */
export class UnsupportedError extends FencelockError {
  /** Always `UNSUPPORTED`. */
  readonly code: 'UNSUPPORTED'
}

/** The backend didn't reply, or can't serve locks now. */
export class UnavailableError extends FencelockError {
  /** Always `UNAVAILABLE`. */
  readonly code: 'UNAVAILABLE'
}

/** The backend rejected the credentials, or they lack a permission that the lock needs. */
export class AuthFailedError extends FencelockError {
  /** Always `AUTH_FAILED`. */
  readonly code: 'AUTH_FAILED'
}

/** The lock's key contains other data, which fencelock has left untouched. */
export class ConflictError extends FencelockError {
  /** Always `CONFLICT`. */
  readonly code: 'CONFLICT'
}

/**
 * A fenced transaction ended or failed inside its body, or ran on a replica. Writes that the body
 * committed itself aren't undone, so don't retry blindly. The message explains the fix.
 */
export class UnfencedError extends FencelockError {
  /** Always `UNFENCED`. */
  readonly code: 'UNFENCED'
}

/** A bug in fencelock. */
export class InternalError extends FencelockError {
  /** Always `INTERNAL`. */
  readonly code: 'INTERNAL'
}
