package dev.fencelock.kotlin

import dev.fencelock.kotlin.ffi.Bucket as FfiBucket
import dev.fencelock.kotlin.ffi.Stats as FfiStats
import kotlin.time.Duration
import kotlin.time.Duration.Companion.milliseconds

/**
 * The numbers of one group of locks, since the client connected.
 *
 * @property group the option `group` of the locks, or their names up to the first slash
 * @property waiting the number of waiters that wait now
 * @property held the number of leases that are held now
 * @property expired the number of leases that ended because no renewal came in time, or because
 *   their time was limited
 * @property revoked the number of leases that the backend ended early
 * @property renewalFailures the number of renewals that failed; each is tried again
 * @property waitTime the length of the waits, by outcome: `acquired`, `timeout`, `cancelled` or
 *   `unavailable`
 * @property useTime the time for which ended leases were held
 */
@ConsistentCopyVisibility
public data class Stats internal constructor(
    val group: String,
    val waiting: Long,
    val held: Long,
    val expired: Long,
    val revoked: Long,
    val renewalFailures: Long,
    val waitTime: Map<String, Histogram>,
    val useTime: Histogram,
) {
    /**
     * The distribution of time spans.
     *
     * @property buckets the buckets, shortest spans first
     */
    @ConsistentCopyVisibility
    public data class Histogram internal constructor(val buckets: List<Bucket>) {
        /** The number of spans. */
        val count: Long get() = buckets.sumOf { it.count }

        /** The total length of the spans. */
        val sum: Duration get() = buckets.fold(Duration.ZERO) { sum, bucket -> sum + bucket.sum }
    }

    /**
     * The time spans of about the same length.
     *
     * @property upTo the longest span in this bucket; null for the last bucket
     * @property count the number of spans
     * @property sum the total length of the spans
     */
    @ConsistentCopyVisibility
    public data class Bucket internal constructor(val upTo: Duration?, val count: Long, val sum: Duration)

    internal companion object {
        fun of(stats: FfiStats): Stats = Stats(
            stats.group,
            stats.waiting.toLong(),
            stats.held.toLong(),
            stats.expired.toLong(),
            stats.revoked.toLong(),
            stats.renewalFailures.toLong(),
            stats.waitTime.mapValues { (_, time) -> histogram(time) },
            histogram(stats.useTime),
        )

        private fun histogram(buckets: List<FfiBucket>) = Histogram(
            buckets.map { Bucket(it.upToMs?.milliseconds, it.count.toLong(), it.sumMs.milliseconds) },
        )
    }
}

/**
 * The effect of one event in the deployment on its locks.
 *
 * @property subject the event, such as `restart`, `memory` or `failover`
 * @property safety `safe`, `unknown` or `risk`. At `risk`, a lock can be lost early, and two
 *   programs may hold it for a while
 * @property text the consequence, in one sentence
 * @property remedy the command or setting that improves the guarantee; null if there is none
 */
@ConsistentCopyVisibility
public data class Guarantee internal constructor(
    val subject: String,
    val safety: String,
    val text: String,
    val remedy: String?,
)
