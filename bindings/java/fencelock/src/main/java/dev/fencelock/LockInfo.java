package dev.fencelock;

import java.time.Duration;
import java.util.List;

/**
 * The state of one name in the backend, at one instant. It is meant for people and tools. Don't
 * base decisions on it, because it may be outdated when you get it. Parts such as {@code owner} and
 * {@code token} belong to the first holder.
 *
 * @param name the name of the lock
 * @param state the kind of the holder, or free
 * @param owner the owner id of the holder, 32 hexadecimal digits; for a foreign holder, its value;
 *     null if the lock is free
 * @param token the fencing token of the lease; null for a foreign holder, or if the lock is free
 * @param held the time for which it has been held; null if unknown
 * @param ttlLeft the time until the holder's lease ends without a renewal; null if it has no limit,
 *     or the lock is free
 * @param metadata the text that the holder gave; null if none
 * @param holders all leases of the name, oldest first
 * @param queue the waiters in the order of service
 */
public record LockInfo(
        String name,
        State state,
        String owner,
        Long token,
        Duration held,
        Duration ttlLeft,
        String metadata,
        List<Holder> holders,
        List<Waiter> queue) {

    /** The kind of a lock's holder. */
    public enum State {
        /** The lock is free. */
        FREE,
        /** A lease of fencelock holds the lock. Its program can use any language. */
        HELD,
        /**
         * The last lease was released, but the name stays taken until its
         * {@link LockOptions#minHold} is over.
         */
        COOLDOWN,
        /** A client other than fencelock holds the lock. */
        FOREIGN
    }

    /**
     * One lease of a name.
     *
     * @param state held, cooldown or foreign
     * @param owner the owner id, 32 hexadecimal digits; for a foreign holder, its value
     * @param token the fencing token; null for a foreign holder
     * @param held the time for which it has been held; null if unknown
     * @param ttlLeft the time until the lease ends without a renewal; null if it has no limit
     * @param limit the number of leases that this one allows at the same time; null if it is shared
     * @param metadata the text that the holder gave; null if none
     * @param taskId the id of the thread or task that acquired the lock; null if unknown
     * @param trace the trace in which the lock was acquired, in the format of the header
     *     {@code traceparent}; null if none
     */
    public record Holder(
            State state,
            String owner,
            Long token,
            Duration held,
            Duration ttlLeft,
            Integer limit,
            String metadata,
            String taskId,
            String trace) {}

    /**
     * One waiter of a queue.
     *
     * @param owner the owner id, 32 hexadecimal digits
     * @param waiting the time for which it has been waiting
     * @param metadata the text that the waiter gave; null if none
     * @param taskId the id of the thread or task that waits; null if unknown
     * @param trace the trace in which it waits, in the format of the header {@code traceparent};
     *     null if none
     */
    public record Waiter(
            String owner, Duration waiting, String metadata, String taskId, String trace) {}
}
