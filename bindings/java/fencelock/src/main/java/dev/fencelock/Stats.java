package dev.fencelock;

import java.time.Duration;
import java.util.List;
import java.util.Map;

/** The metrics of one group of locks, since the client connected; see {@link Fencelock#stats}. */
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

    /** {@return the option {@link LockOptions#group}, or the names up to their first slash or colon} */
    public String group() {
        return group;
    }

    /** {@return the current number of waiters} */
    public long waiting() {
        return waiting;
    }

    /** {@return the current number of held leases} */
    public long held() {
        return held;
    }

    /**
     * {@return the number of leases that expired, for lack of a timely renewal or at their time
     * limit}
     */
    public long expired() {
        return expired;
    }

    /** {@return the number of leases that the backend ended early} */
    public long revoked() {
        return revoked;
    }

    /** {@return the number of failed renewals, each of which is retried} */
    public long renewalFailures() {
        return renewalFailures;
    }

    /**
     * {@return the wait times by outcome: {@code acquired}, {@code timeout}, {@code cancelled} or
     * {@code unavailable}}
     */
    public Map<String, Histogram> waitTime() {
        return waitTime;
    }

    /** {@return the hold times of the leases that have ended} */
    public Histogram useTime() {
        return useTime;
    }

    /** A histogram of durations. */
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

        @Override
        Object toJson() {
            return buckets;
        }

        /** {@return the buckets, in ascending order} */
        public List<Bucket> buckets() {
            return buckets;
        }

        /**
         * Returns the number of samples.
         *
         * @return the count
         */
        public long count() {
            return buckets.stream().mapToLong(Bucket::count).sum();
        }

        /**
         * Returns the sum of all samples.
         *
         * @return the sum
         */
        public Duration sum() {
            return buckets.stream().map(Bucket::sum).reduce(Duration.ZERO, Duration::plus);
        }
    }

    /** One bucket of a histogram. */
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

        /** {@return the upper bound; null for the last bucket} */
        public Duration upTo() {
            return upTo;
        }

        /** {@return the number of samples} */
        public long count() {
            return count;
        }

        /** {@return the sum of the samples} */
        public Duration sum() {
            return sum;
        }
    }
}
