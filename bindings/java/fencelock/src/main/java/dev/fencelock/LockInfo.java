package dev.fencelock;

import com.fasterxml.jackson.annotation.JsonValue;
import java.time.Duration;
import java.util.List;

/**
 * A snapshot of a lock's state in the backend, for diagnostics. Don't base decisions on it, because
 * it may be outdated when you get it. Properties such as {@code owner} and {@code token} describe
 * the first holder.
 *
 * @param name the name of the lock
 * @param state the state of the lock
 * @param owner the owner id of the holder, 32 hexadecimal digits; for a foreign holder, its value;
 *     null if the lock is free
 * @param token the fencing token of the lease; null for a foreign holder, or if the lock is free
 * @param held how long the lock has been held, on ZooKeeper including the wait; null if unknown
 * @param ttlLeft the time until the holder's lease ends without a renewal; null if it has no limit,
 *     or the lock is free
 * @param metadata the holder's metadata; null if none
 * @param holders all leases of the name, oldest first
 * @param queue the server's waiters in queue order, followed by this client's local ones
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
    @JsonValue
    private Object toJson() {
        return Json.fields(this);
    }

    /** The state of a lock. */
    public enum State {
        /** The lock is free. */
        FREE,
        /** A fencelock client, in any language, holds the lock. */
        HELD,
        /**
         * The last lease was released, but the lock stays taken until its {@link
         * LockOptions#minHold} has elapsed.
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
     * @param held how long the lock has been held, on ZooKeeper including the wait; null if unknown
     * @param ttlLeft the time until the lease ends without a renewal; null if it has no limit
     * @param limit the number of leases that this one allows at the same time; null if it is shared
     * @param metadata the holder's metadata; null if none
     * @param trace the holder's trace context at the acquire, as a {@code traceparent} header; null if none
     */
    public record Holder(
            State state,
            String owner,
            Long token,
            Duration held,
            Duration ttlLeft,
            Integer limit,
            String metadata,
            String trace) {
        @JsonValue
        private Object toJson() {
            return Json.fields(this);
        }
    }

    /**
     * A waiter in a lock's queue.
     *
     * @param owner the owner id, 32 hexadecimal digits
     * @param waiting how long the waiter has been waiting
     * @param metadata the waiter's metadata; null if none
     * @param trace the waiter's trace context, as a {@code traceparent} header; null if none
     */
    public record Waiter(String owner, Duration waiting, String metadata, String trace) {
        @JsonValue
        private Object toJson() {
            return Json.fields(this);
        }
    }
}
