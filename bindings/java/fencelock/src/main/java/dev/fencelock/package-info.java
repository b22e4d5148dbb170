/**
 * A distributed lock, kept in Redis, MongoDB, ZooKeeper, files or memory. It has a watchdog that
 * renews leases, fencing tokens, a signal for lost locks, and a handover without polling.
 *
 * <p>Begin with {@link dev.fencelock.Fencelock#connect(String)}.
 */
package dev.fencelock;
