package dev.fencelock;

import java.time.Duration;
import java.util.List;
import java.util.Map;

/**
 * The numbers of one group of locks, since the client connected; see {@link Fencelock#stats}.
 *
 * @param group the option {@link LockOptions#group}, or the names up to their last slash
 * @param waiting the number of waiters that wait now
 * @param held the number of leases that are held now
 * @param expired the number of leases that ended because no renewal came in time, or because their
 *     time was limited
 * @param revoked the number of leases that the backend ended early
 * @param renewalFailures the number of renewals that failed; each is tried again
 * @param waitTime the length of the waits, by outcome: {@code acquired}, {@code timeout},
 *     {@code cancelled} or {@code unavailable}
 * @param useTime the time for which ended leases were held
 */
public record Stats(
        String group,
        long waiting,
        long held,
        long expired,
        long revoked,
        long renewalFailures,
        Map<String, Histogram> waitTime,
        Histogram useTime) {

    /**
     * The distribution of time spans.
     *
     * @param buckets the buckets, shortest spans first
     */
    public record Histogram(List<Bucket> buckets) {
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

    /**
     * The time spans of about the same length.
     *
     * @param upTo the longest span in this bucket; null for the last bucket
     * @param count the number of spans
     * @param sum the total length of the spans
     */
    public record Bucket(Duration upTo, long count, Duration sum) {}
}
