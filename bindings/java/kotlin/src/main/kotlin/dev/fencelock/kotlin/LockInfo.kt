package dev.fencelock.kotlin

import kotlin.time.Duration
import kotlin.time.Duration.Companion.milliseconds
import dev.fencelock.kotlin.ffi.HolderInfo as FfiHolder
import dev.fencelock.kotlin.ffi.LockInfo as FfiInfo
import dev.fencelock.kotlin.ffi.LockState as FfiState

/**
 * A snapshot of a lock's state in the backend, for diagnostics. Don't base decisions on it, because
 * it may be outdated when you get it.
 *
 * @property name the name of the lock
 * @property state the state of the lock
 * @property owner the owner id of the holder, 32 hexadecimal digits; for a foreign holder, its
 *   value; null if the lock is free
 * @property token the fencing token of the lease; null for a foreign holder, or if the lock is free
 * @property held how long the lock has been held, on ZooKeeper including the wait; null if unknown
 * @property ttlLeft the time until the holder's lease ends without a renewal; null if it has no
 *   limit, or the lock is free
 * @property metadata the holder's metadata; null if none
 * @property holders all leases of the name, oldest first; [owner], [token] and the like belong to
 *   the first one
 * @property queue the server's waiters in queue order, followed by this client's local waiters;
 *   only the first ones if the server's queue is very long
 */
@ConsistentCopyVisibility
public data class LockInfo internal constructor(
    val name: String,
    val state: State,
    val owner: String?,
    val token: ULong?,
    val held: Duration?,
    val ttlLeft: Duration?,
    val metadata: String?,
    val holders: List<Holder>,
    val queue: List<Waiter>,
) {
    /** The state of a lock. */
    public enum class State {
        /** The lock is free. */
        FREE,

        /** A fencelock client, in any language, holds the lock. */
        HELD,

        /**
         * The last lease was released, but the lock stays taken until its `minHold` has elapsed.
         */
        COOLDOWN,

        /** A client other than fencelock holds the lock. */
        FOREIGN;

        internal companion object {
            fun of(state: FfiState): State = when (state) {
                FfiState.FREE -> FREE
                FfiState.HELD -> HELD
                FfiState.COOLDOWN -> COOLDOWN
                FfiState.FOREIGN -> FOREIGN
            }
        }
    }

    /**
     * One lease of a name.
     *
     * @property state held, cooldown or foreign
     * @property owner the owner id, 32 hexadecimal digits; for a foreign holder, its value
     * @property token the fencing token; null for a foreign holder
     * @property held how long the lock has been held, on ZooKeeper including the wait; null if unknown
     * @property ttlLeft the time until the lease ends without a renewal; null if it has no limit
     * @property limit the number of leases that this one allows at the same time; null if it is
     *   shared
     * @property metadata the holder's metadata; null if none
     * @property trace the holder's trace context at the acquire, as a `traceparent` header
     */
    @ConsistentCopyVisibility
    public data class Holder internal constructor(
        val state: State,
        val owner: String,
        val token: ULong?,
        val held: Duration?,
        val ttlLeft: Duration?,
        val limit: Int?,
        val metadata: String?,
        val trace: String?,
    ) {
        internal companion object {
            fun of(holder: FfiHolder): Holder = Holder(
                State.of(holder.state),
                holder.owner,
                holder.token,
                holder.heldMs?.milliseconds,
                holder.ttlLeftMs?.milliseconds,
                holder.limit?.toInt(),
                holder.metadata,
                holder.trace,
            )
        }
    }

    /**
     * A waiter in a lock's queue.
     *
     * @property owner the owner id, 32 hexadecimal digits
     * @property waiting how long the waiter has been waiting
     * @property metadata the waiter's metadata; null if none
     * @property trace the waiter's trace context, as a `traceparent` header
     */
    @ConsistentCopyVisibility
    public data class Waiter internal constructor(
        val owner: String,
        val waiting: Duration,
        val metadata: String?,
        val trace: String?,
    )

    internal companion object {
        fun of(info: FfiInfo): LockInfo = LockInfo(
            name = info.name,
            state = State.of(info.state),
            owner = info.owner,
            token = info.token,
            held = info.heldMs?.milliseconds,
            ttlLeft = info.ttlLeftMs?.milliseconds,
            metadata = info.metadata,
            holders = info.holders.map(Holder::of),
            queue = info.queue.map {
                Waiter(it.owner, it.waitingMs.milliseconds, it.metadata, it.trace)
            },
        )
    }
}
