package dev.fencelock;

import java.time.Duration;
import java.util.List;
import java.util.Map;

/** The numbers of one group of locks, since the client connected; see {@link Fencelock#stats}. */
public final class Stats extends Value {
    private final String group;
    private final long waiting;
    private final long held;
    private final long expired;
    private final long revoked;
    private final long renewalFailures;
    private final Map<String, Histogram> waitTime;
    private final Histogram useTime;

    /**
     * Creates a value, for tests.
     *
     * @param group see {@link #group()}
     * @param waiting see {@link #waiting()}
     * @param held see {@link #held()}
     * @param expired see {@link #expired()}
     * @param revoked see {@link #revoked()}
     * @param renewalFailures see {@link #renewalFailures()}
     * @param waitTime see {@link #waitTime()}
     * @param useTime see {@link #useTime()}
     */
    public Stats(
            String group,
            long waiting,
            long held,
            long expired,
            long revoked,
            long renewalFailures,
            Map<String, Histogram> waitTime,
            Histogram useTime) {
        this.group = group;
        this.waiting = waiting;
        this.held = held;
        this.expired = expired;
        this.revoked = revoked;
        this.renewalFailures = renewalFailures;
        this.waitTime = waitTime;
        this.useTime = useTime;
    }

    /** {@return the option {@link LockOptions#group}, or the names up to their first slash} */
    public String group() {
        return group;
    }

    /** {@return the number of waiters that wait now} */
    public long waiting() {
        return waiting;
    }

    /** {@return the number of leases that are held now} */
    public long held() {
        return held;
    }

    /**
     * {@return the number of leases that ended because no renewal came in time, or because their
     * time was limited}
     */
    public long expired() {
        return expired;
    }

    /** {@return the number of leases that the backend ended early} */
    public long revoked() {
        return revoked;
    }

    /** {@return the number of renewals that failed; each is tried again} */
    public long renewalFailures() {
        return renewalFailures;
    }

    /**
     * {@return the length of the waits, by outcome: {@code acquired}, {@code timeout}, {@code
     * cancelled} or {@code unavailable}}
     */
    public Map<String, Histogram> waitTime() {
        return waitTime;
    }

    /** {@return the time for which ended leases were held} */
    public Histogram useTime() {
        return useTime;
    }

    /** The distribution of time spans. */
    public static final class Histogram extends Value {
        private final List<Bucket> buckets;

        /**
         * Creates a value, for tests.
         *
         * @param buckets see {@link #buckets()}
         */
        public Histogram(List<Bucket> buckets) {
            this.buckets = buckets;
        }

        /** {@return the buckets, shortest spans first} */
        public List<Bucket> buckets() {
            return buckets;
        }

        /**
         * Returns the number of spans.
         *
         * @return the number
         */
        public long count() {
            return buckets.stream().mapToLong(Bucket::count).sum();
        }

        /**
         * Returns the total length of the spans.
         *
         * @return the length
         */
        public Duration sum() {
            return buckets.stream().map(Bucket::sum).reduce(Duration.ZERO, Duration::plus);
        }
    }

    /** The time spans of about the same length. */
    public static final class Bucket extends Value {
        private final Duration upTo;
        private final long count;
        private final Duration sum;

        /**
         * Creates a value, for tests.
         *
         * @param upTo see {@link #upTo()}
         * @param count see {@link #count()}
         * @param sum see {@link #sum()}
         */
        public Bucket(Duration upTo, long count, Duration sum) {
            this.upTo = upTo;
            this.count = count;
            this.sum = sum;
        }

        /** {@return the longest span in this bucket; null for the last bucket} */
        public Duration upTo() {
            return upTo;
        }

        /** {@return the number of spans} */
        public long count() {
            return count;
        }

        /** {@return the total length of the spans} */
        public Duration sum() {
            return sum;
        }
    }
}
