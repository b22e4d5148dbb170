package dev.fencelock.kotlin

import dev.fencelock.kotlin.ffi.PendingAcquire
import kotlin.time.Duration
import kotlinx.coroutines.CoroutineScope
import dev.fencelock.kotlin.ffi.Lock as FfiLock

/**
 * A distributed lock. Creating one doesn't acquire anything. Any number of coroutines can share one
 * object, and they exclude each other. The lock isn't reentrant.
 */
public class Lock internal constructor(
    // The client must not be collected before its locks.
    internal val client: Fencelock,
    private val lock: FfiLock,
) {
    /** The name of the lock. For a lock over several names, it is the one that sorts first. */
    public val name: String = lock.name()

    /**
     * Waits for the lock. A cancelled coroutine leaves nothing behind: it leaves the queue, and a
     * lease that was just granted is released.
     *
     * `withTimeout`, `withContext` and `async` can be cancelled while they pass the lease on, in
     * which case they drop the lease and the lock stays held. Use [timeout] instead of
     * `withTimeout`, or use [withLock], which is always safe.
     *
     * @param timeout the time to wait for a lock that is taken; zero makes one attempt, which can
     *   succeed; null for the lock's own timeout, which is forever by default. A burst of calls or
     *   a slow server can delay the end of the wait, within the bounds in `core/docs/api.md`.
     * @throws LockTimeoutException if the timeout expires
     * @throws InvalidArgumentException if the timeout is negative or longer than 10 years
     * @throws UnavailableException if an outage lasts until the timeout, or for 30 s without one,
     *   or if the client has more calls than the server answers in time
     */
    public suspend fun acquire(timeout: Duration? = null): Lease =
        checkNotNull(awaitLease(translateErrors { lock.acquire(timeout?.millis()) }))

    /**
     * Acquires the lock if it is free and has no waiters, or else returns null. It makes only one
     * attempt. Write `?.use`, because a plain `.use` also runs its block for null, without the lock.
     */
    public suspend fun tryAcquire(): Lease? = awaitLease(lock.tryAcquire())

    // `use` always frees `pending`, which releases a lease that was granted but not taken.
    private suspend fun awaitLease(pending: PendingAcquire): Lease? = pending.use {
        try {
            translateErrors { if (it.granted()) Lease(client, checkNotNull(it.takeLease())) else null }
        } catch (error: LockTimeoutException) {
            val info = it.timeoutInfo()
            val holder = info?.holder?.let(LockInfo.Holder::of)
            throw LockTimeoutException(error.message.orEmpty(), holder, info?.ahead?.toInt())
        }
    }

    /**
     * Runs [body] under the lock, in its own [CoroutineScope] as `withTimeout` does.
     *
     * The lock lasts until the body and its child coroutines have ended, so cancel a child that
     * would run forever, such as one that waits in [Lease.awaitLost].
     *
     * If the lease is lost, the scope is cancelled and [LockLostException] is thrown. If the body
     * fails with another exception, that one is thrown, and the loss is added as suppressed. If the
     * backend doesn't reply at the end, the release continues in the background until the
     * deadline, and a warning is logged.
     *
     * @param timeout the timeout, as for [acquire]
     * @throws LockLostException if the lock was lost
     */
    public suspend fun <T> withLock(timeout: Duration? = null, body: suspend CoroutineScope.(Lease) -> T): T =
        acquire(timeout).runAndRelease(body)

    override fun toString(): String = "Lock[$name]"
}
