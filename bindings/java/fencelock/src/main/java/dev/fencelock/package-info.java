/**
 * A distributed lock, kept in Redis, MongoDB, ZooKeeper, files or memory, with a watchdog that
 * renews leases, fencing tokens, loss detection, and releases that wake the next waiter.
 *
 * <p>Begin with {@link dev.fencelock.Fencelock#connect(String)}.
 */
package dev.fencelock;
