package dev.fencelock;

import com.fasterxml.jackson.annotation.JsonValue;
import java.time.Duration;
import java.util.List;
import java.util.Map;

/**
 * The metrics of one group of locks, since the client connected; see {@link Fencelock#stats}.
 *
 * @param group the option {@link LockOptions#group}, or the names up to their first slash or colon
 * @param waiting the current number of waiters
 * @param held the current number of held leases
 * @param expired the number of leases that expired, for lack of a timely renewal or at their time limit
 * @param revoked the number of leases that the backend ended early
 * @param renewalFailures the number of failed renewals, each of which is retried
 * @param unprotected tells for {@code failover}, {@code restart}, {@code notice} and {@code handover} if that
 *     protection is off, because the server or the user lacks a command; the same in all groups
 * @param pausedTime the time in which the client's grants paused for safety; the same in all groups
 * @param waitTime the wait times by outcome: {@code acquired}, {@code timeout}, {@code cancelled} or
 *     {@code unavailable}
 * @param useTime the hold times of the leases that have ended
 * @param oldestLeaseAge the age of the oldest lease, or zero without one; it keeps rising if a holder hangs
 */
public record Stats(
        String group,
        long waiting,
        long held,
        long expired,
        long revoked,
        long renewalFailures,
        Map<String, Boolean> unprotected,
        Duration pausedTime,
        Map<String, Histogram> waitTime,
        Histogram useTime,
        Duration oldestLeaseAge) {
    /**
     * Creates stats whose {@link #oldestLeaseAge} is zero.
     *
     * @param group see {@link #group}
     * @param waiting see {@link #waiting}
     * @param held see {@link #held}
     * @param expired see {@link #expired}
     * @param revoked see {@link #revoked}
     * @param renewalFailures see {@link #renewalFailures}
     * @param unprotected see {@link #unprotected}
     * @param pausedTime see {@link #pausedTime}
     * @param waitTime see {@link #waitTime}
     * @param useTime see {@link #useTime}
     */
    public Stats(
            String group,
            long waiting,
            long held,
            long expired,
            long revoked,
            long renewalFailures,
            Map<String, Boolean> unprotected,
            Duration pausedTime,
            Map<String, Histogram> waitTime,
            Histogram useTime) {
        this(
                group,
                waiting,
                held,
                expired,
                revoked,
                renewalFailures,
                unprotected,
                pausedTime,
                waitTime,
                useTime,
                Duration.ZERO);
    }

    @JsonValue
    private Object toJson() {
        return Json.fields(this);
    }

    /**
     * A histogram of durations.
     *
     * @param buckets the buckets, in ascending order
     */
    public record Histogram(List<Bucket> buckets) {
        @JsonValue
        private Object toJson() {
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

    /**
     * One bucket of a histogram.
     *
     * @param upTo the upper bound; null for the last bucket
     * @param count the number of samples
     * @param sum the sum of the samples
     */
    public record Bucket(Duration upTo, long count, Duration sum) {
        @JsonValue
        private Object toJson() {
            return Json.fields(this);
        }
    }
}
