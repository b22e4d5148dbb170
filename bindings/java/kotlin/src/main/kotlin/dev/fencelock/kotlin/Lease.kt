package dev.fencelock.kotlin

import kotlin.time.Duration
import kotlin.time.Duration.Companion.seconds
import kotlinx.coroutines.CancellationException
import kotlinx.coroutines.CoroutineScope
import kotlinx.coroutines.CoroutineStart
import kotlinx.coroutines.Dispatchers
import kotlinx.coroutines.NonCancellable
import kotlinx.coroutines.cancel
import kotlinx.coroutines.coroutineScope
import kotlinx.coroutines.launch
import kotlinx.coroutines.withContext
import dev.fencelock.kotlin.ffi.Lease as FfiLease

/**
 * A lock that you hold. Any coroutine or thread that has the lease can release it.
 *
 * A lease can't stop your code between a check and the next write. Pass the [token] along with the
 * write.
 *
 * If Redis forgets the lease in a restart or failover, fencelock keeps others out until you release
 * it. Outside [Lock.withLock], you may never release, so that protection ends within a ttl once you
 * have seen the loss in any way. After a flush, only [Lock.withLock] keeps others out.
 *
 * The garbage collector never releases a lease, because your work may still run. A warning names a
 * lease that your program no longer refers to. That lease only ends with `maxHold`, with
 * [Fencelock.forceClose], or when the JVM exits.
 */
public class Lease internal constructor(
    // The client must not be collected before its leases.
    @Suppress("unused") private val client: Fencelock,
    private val lease: FfiLease,
) : AutoCloseable {
    /** The name to which [token] belongs. For a lock over several names, it is the one that sorts first. */
    public val name: String = lease.name()

    /**
     * The fencing token, which is greater than every earlier token of this name, with the rare
     * exceptions of guarantee G3. Pass the token along with each write, and let your database
     * reject a token that is lower than the highest it has seen.
     *
     * Only tokens of exclusive locks show the order of the holders. Readers and holders of a
     * semaphore run concurrently.
     */
    public val token: ULong = lease.token()

    /** The fencing token of each name, for a lock over several names. */
    public val tokens: Map<String, ULong> by lazy { lease.tokens().toSortedMap() }

    /** The owner id, as [Fencelock.inspect] shows it. */
    public val owner: String get() = lease.owner()

    /**
     * True while you hold the lock, and false from the deadline on. It is computed from the clock,
     * without I/O.
     */
    public val isHeld: Boolean get() = lease.reportHeld()

    /**
     * True if the lease was lost, as computed from the clock, without I/O. A lost lease never comes
     * back.
     */
    public val isLost: Boolean get() = lease.reportLost()

    /**
     * The time for which the lock is guaranteed to stay yours, even if renewals fail. Zero if you
     * don't hold the lock.
     */
    public val remaining: Duration get() = lease.remaining().seconds

    /**
     * Throws an exception unless you hold the lock. Call it between two steps of your work; it
     * needs no I/O. If the server forgets the lock, this check can still pass for a while, so
     * call [renew] before an irreversible step.
     *
     * @throws LockLostException if the lock was lost or released
     */
    public fun check(): Unit = translateErrors { lease.check() }

    /**
     * Waits for the end of the lease. Returns true if the lease was lost, and false if it was
     * released. A loss is reported by the deadline, even if the server doesn't reply.
     */
    public suspend fun awaitLost(): Boolean = translateErrors { lease.ended() }

    /**
     * Extends the lease to a full ttl from now. Unlike [check], this function asks the server, so
     * call it before an irreversible step. With `renew = false`, it also keeps the lease alive.
     *
     * @throws LockLostException if the lock was lost or released
     * @throws UnavailableException after an outage of 30 s; you then hold the lock until its
     *   deadline
     */
    public suspend fun renew(): Unit = translateErrors { lease.renew() }

    /**
     * Renews the lease once, stops its renewals, and returns a string for [Fencelock.resume]. The
     * lock stays held for a full ttl. This object then behaves like a released lease.
     *
     * Release the lease if the call fails or is cancelled. After a late cancellation, the lock only
     * ends with its ttl.
     *
     * @throws UnsupportedException unless this is an exclusive lease of one name, on Redis without
     *   a quorum, MongoDB or `memory:`
     * @throws LockLostException if the lock was lost, released or detached
     * @throws UnavailableException after an outage of 30 s
     */
    public suspend fun detach(): String = translateErrors { lease.detach() }

    /**
     * Releases the lock and hands it to the next waiter. [isHeld] is false as soon as you call it.
     * A second call does nothing after a success, and retries after an error. The release completes
     * even if the coroutine is cancelled.
     *
     * @throws LockLostException if the lock was already lost
     * @throws UnavailableException if an outage outlasts the lease, or lasts for 30 s; the release
     *   continues in the background until the deadline
     */
    public suspend fun release() {
        lease.releaseOnDrop()
        withContext(NonCancellable) { translateErrors { lease.release() } }
    }

    /**
     * Releases the lock at the end of a `use` block, and blocks the thread. In a coroutine, use
     * [Lock.withLock] or [release], which don't block. If the backend doesn't reply, the release
     * continues in the background until the deadline, and a warning is logged.
     *
     * @throws LockLostException if the lock was lost
     */
    override fun close(): Unit = runCleanupBlocking { releaseAfterBlock() }

    /** Releases the lock at the end of a block. Only a loss is an error. */
    private suspend fun releaseAfterBlock() {
        try {
            lease.releaseOnDrop()
            withContext(NonCancellable) { translateErrors { lease.endBlock() } }
        } catch (_: ClosedException) {
            // The exit of the process releases it.
        }
    }

    internal suspend fun <T> runAndRelease(body: suspend CoroutineScope.(Lease) -> T): T {
        val result = try {
            lease.enterBlock()
            cancelOnLoss(body)
        } catch (failure: Throwable) {
            val loss = releaseAndReturnError()
            if (failure is LeaseLostCancellation && failure.lease === this) {
                throw loss ?: LockLostException("lock \"$name\": the lease was lost")
            }
            loss?.let(failure::addSuppressed)
            throw failure
        }
        releaseAfterBlock()
        return result
    }

    private suspend fun releaseAndReturnError(): FencelockException? =
        try {
            releaseAfterBlock()
            null
        } catch (error: FencelockException) {
            error
        }

    /** Runs the body and its children, which are cancelled when the lease is lost. */
    private suspend fun <T> cancelOnLoss(body: suspend CoroutineScope.(Lease) -> T): T = coroutineScope {
        val scope = this
        // The body may keep all threads of its own dispatcher busy, so the watch doesn't use that
        // dispatcher. It starts here, because an unconfined body would otherwise run first.
        val watch = launch(Dispatchers.Unconfined, CoroutineStart.UNDISPATCHED) {
            if (awaitLost()) scope.cancel(LeaseLostCancellation(this@Lease))
        }
        try {
            // The inner scope waits for the body's children while the watch is still running.
            coroutineScope { body(this@Lease) }
        } finally {
            watch.cancel()
        }
    }

    override fun toString(): String = "Lease[$name, token=$token${if (lease.isHeld()) ", held]" else ", not held]"}"

    /**
     * Cancels the body after a loss. The lease distinguishes this loss from that of an outer block.
     */
    private class LeaseLostCancellation(val lease: Lease) :
        CancellationException(reword("lock \"${lease.name}\": the lease was lost"))
}
