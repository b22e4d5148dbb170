package dev.fencelock.spring;

import java.time.Duration;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;

/**
 * The properties of fencelock.
 *
 * @param url URL of the backend that keeps the locks, such as redis://localhost:6379. By default,
 *     the Redis or MongoDB that Spring Boot is configured for.
 * @param timeout Longest time that a method with @Locked waits for its lock.
 * @param ttl Time for which the backend keeps a lock after a crash. Locks are renewed meanwhile.
 * @param openTransaction Behavior if a transaction is already open when a lock is acquired.
 * @param jdbc Table of the fences.
 */
@ConfigurationProperties("fencelock")
public record FencelockProperties(
        String url,
        @DefaultValue("30s") Duration timeout,
        @DefaultValue("30s") Duration ttl,
        @DefaultValue("refuse") OpenTransaction openTransaction,
        @DefaultValue Jdbc jdbc) {

    /** The behavior if a transaction is already open when a lock is acquired. */
    public enum OpenTransaction {
        /**
         * The call fails, because the transaction may have read values that are older than the
         * lock.
         */
        REFUSE,
        /**
         * The transaction continues without a fence. Use this only for tests that roll back after
         * each case.
         */
        JOIN
    }

    /**
     * The table of the fences.
     *
     * @param initializeSchema Creates the table of the fences at the start if it is missing.
     */
    public record Jdbc(@DefaultValue("never") InitializeSchema initializeSchema) {}

    /** The mode for creating the table of the fences at the start. */
    public enum InitializeSchema {
        /** Your migrations create the table. */
        NEVER,
        /** The table is created if it is missing. */
        ALWAYS
    }
}
