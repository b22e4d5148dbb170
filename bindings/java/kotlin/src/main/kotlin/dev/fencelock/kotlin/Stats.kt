package dev.fencelock.kotlin

import dev.fencelock.kotlin.ffi.Bucket as FfiBucket
import dev.fencelock.kotlin.ffi.Stats as FfiStats
import kotlin.time.Duration
import kotlin.time.Duration.Companion.milliseconds

/**
 * The metrics of one group of locks, since the client connected.
 *
 * @property group the option `group` of the locks, or their names up to the first slash or colon
 * @property waiting the current number of waiters
 * @property held the current number of held leases
 * @property expired the number of leases that expired, for lack of a timely renewal or at their
 *   time limit
 * @property revoked the number of leases that the backend ended early
 * @property renewalFailures the number of failed renewals, each of which is retried
 * @property unprotected tells for `failover`, `restart`, `notice` and `handover` if that protection
 *   is off, because the server or the user lacks a command; the same in all groups
 * @property pausedTime the time in which the client's grants paused for safety; the same in all groups
 * @property waitTime the wait times by outcome: `acquired`, `timeout`, `cancelled` or `unavailable`
 * @property useTime the hold times of the leases that have ended
 * @property oldestLeaseAge the age of the oldest lease, or zero without one; it keeps rising if a
 *   holder hangs
 */
@ConsistentCopyVisibility
public data class Stats internal constructor(
    val group: String,
    val waiting: Long,
    val held: Long,
    val expired: Long,
    val revoked: Long,
    val renewalFailures: Long,
    val unprotected: Map<String, Boolean>,
    val pausedTime: Duration,
    val waitTime: Map<String, Histogram>,
    val useTime: Histogram,
    val oldestLeaseAge: Duration,
) {
    /**
     * A histogram of durations.
     *
     * @property buckets the buckets, in ascending order
     */
    @ConsistentCopyVisibility
    public data class Histogram internal constructor(val buckets: List<Bucket>) {
        /** The number of samples. */
        val count: Long get() = buckets.sumOf { it.count }

        /** The sum of the samples. */
        val sum: Duration get() = buckets.fold(Duration.ZERO) { sum, bucket -> sum + bucket.sum }
    }

    /**
     * One bucket of a histogram.
     *
     * @property upTo the upper bound; null for the last bucket
     * @property count the number of samples
     * @property sum the sum of the samples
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
            stats.unprotected,
            stats.pausedTimeMs.milliseconds,
            stats.waitTime.mapValues { (_, time) -> histogram(time) },
            histogram(stats.useTime),
            stats.oldestLeaseAgeMs.milliseconds,
        )

        private fun histogram(buckets: List<FfiBucket>) = Histogram(
            buckets.map { Bucket(it.upToMs?.milliseconds, it.count.toLong(), it.sumMs.milliseconds) },
        )
    }
}

/**
 * The effect of one kind of failure on the deployment's locks.
 *
 * @property subject the event, such as `restart`, `memory` or `failover`
 * @property safety `safe`, `unknown` or `risk`. At `risk`, a lock can be lost early, so that two
 *   holders overlap, or no lock can be acquired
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
