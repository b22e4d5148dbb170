/**
 * A distributed lock, kept in Redis, MongoDB, ZooKeeper, files or memory, with a watchdog that
 * renews leases, fencing tokens, loss detection, and handover without polling.
 *
 * <p>Begin with {@link dev.fencelock.Fencelock#connect(String)}.
 */
package dev.fencelock;
