package dev.fencelock;

import java.time.Duration;
import java.util.List;

/**
 * A snapshot of a lock's state in the backend, for diagnostics. Don't base decisions on it, because
 * it may be outdated when you get it. Properties such as {@code owner} and {@code token} describe
 * the first holder.
 */
public final class LockInfo extends Value {
    private final String name;
    private final State state;
    private final String owner;
    private final Long token;
    private final Duration held;
    private final Duration ttlLeft;
    private final String metadata;
    private final List<Holder> holders;
    private final List<Waiter> queue;

    /**
     * Creates a value, for tests.
     *
     * @param name see {@link #name()}
     * @param state see {@link #state()}
     * @param owner see {@link #owner()}
     * @param token see {@link #token()}
     * @param held see {@link #held()}
     * @param ttlLeft see {@link #ttlLeft()}
     * @param metadata see {@link #metadata()}
     * @param holders see {@link #holders()}
     * @param queue see {@link #queue()}
     */
    public LockInfo(
            String name,
            State state,
            String owner,
            Long token,
            Duration held,
            Duration ttlLeft,
            String metadata,
            List<Holder> holders,
            List<Waiter> queue) {
        this.name = name;
        this.state = state;
        this.owner = owner;
        this.token = token;
        this.held = held;
        this.ttlLeft = ttlLeft;
        this.metadata = metadata;
        this.holders = holders;
        this.queue = queue;
    }

    /** {@return the name of the lock} */
    public String name() {
        return name;
    }

    /** {@return the state of the lock} */
    public State state() {
        return state;
    }

    /**
     * {@return the owner id of the holder, 32 hexadecimal digits; for a foreign holder, its value;
     * null if the lock is free}
     */
    public String owner() {
        return owner;
    }

    /**
     * {@return the fencing token of the lease; null for a foreign holder, or if the lock is free}
     */
    public Long token() {
        return token;
    }

    /** {@return how long the lock has been held; null if unknown} */
    public Duration held() {
        return held;
    }

    /**
     * {@return the time until the holder's lease ends without a renewal; null if it has no limit,
     * or the lock is free}
     */
    public Duration ttlLeft() {
        return ttlLeft;
    }

    /** {@return the holder's metadata; null if none} */
    public String metadata() {
        return metadata;
    }

    /** {@return all leases of the name, oldest first} */
    public List<Holder> holders() {
        return holders;
    }

    /** {@return the server's waiters in queue order, followed by this client's local ones} */
    public List<Waiter> queue() {
        return queue;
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

    /** One lease of a name. */
    public static final class Holder extends Value {
        private final State state;
        private final String owner;
        private final Long token;
        private final Duration held;
        private final Duration ttlLeft;
        private final Integer limit;
        private final String metadata;
        private final String trace;

        /**
         * Creates a value, for tests.
         *
         * @param state see {@link #state()}
         * @param owner see {@link #owner()}
         * @param token see {@link #token()}
         * @param held see {@link #held()}
         * @param ttlLeft see {@link #ttlLeft()}
         * @param limit see {@link #limit()}
         * @param metadata see {@link #metadata()}
         * @param trace see {@link #trace()}
         */
        public Holder(
                State state,
                String owner,
                Long token,
                Duration held,
                Duration ttlLeft,
                Integer limit,
                String metadata,
                String trace) {
            this.state = state;
            this.owner = owner;
            this.token = token;
            this.held = held;
            this.ttlLeft = ttlLeft;
            this.limit = limit;
            this.metadata = metadata;
            this.trace = trace;
        }

        /** {@return held, cooldown or foreign} */
        public State state() {
            return state;
        }

        /** {@return the owner id, 32 hexadecimal digits; for a foreign holder, its value} */
        public String owner() {
            return owner;
        }

        /** {@return the fencing token; null for a foreign holder} */
        public Long token() {
            return token;
        }

        /** {@return how long the lock has been held; null if unknown} */
        public Duration held() {
            return held;
        }

        /** {@return the time until the lease ends without a renewal; null if it has no limit} */
        public Duration ttlLeft() {
            return ttlLeft;
        }

        /**
         * {@return the number of leases that this one allows at the same time; null if it is
         * shared}
         */
        public Integer limit() {
            return limit;
        }

        /** {@return the holder's metadata; null if none} */
        public String metadata() {
            return metadata;
        }

        /**
         * {@return the holder's trace context at the acquire, as a {@code traceparent} header; null
         * if none}
         */
        public String trace() {
            return trace;
        }
    }

    /** A waiter in a lock's queue. */
    public static final class Waiter extends Value {
        private final String owner;
        private final Duration waiting;
        private final String metadata;
        private final String trace;

        /**
         * Creates a value, for tests.
         *
         * @param owner see {@link #owner()}
         * @param waiting see {@link #waiting()}
         * @param metadata see {@link #metadata()}
         * @param trace see {@link #trace()}
         */
        public Waiter(String owner, Duration waiting, String metadata, String trace) {
            this.owner = owner;
            this.waiting = waiting;
            this.metadata = metadata;
            this.trace = trace;
        }

        /** {@return the owner id, 32 hexadecimal digits} */
        public String owner() {
            return owner;
        }

        /** {@return how long the waiter has been waiting} */
        public Duration waiting() {
            return waiting;
        }

        /** {@return the waiter's metadata; null if none} */
        public String metadata() {
            return metadata;
        }

        /**
         * {@return the waiter's trace context, as a {@code traceparent} header; null if none}
         */
        public String trace() {
            return trace;
        }
    }
}
