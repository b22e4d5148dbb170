package dev.fencelock;

import java.sql.Connection;
import java.sql.SQLException;

/**
 * The work of one transaction under a lock; see {@link TransactionRunner}.
 *
 * @param <T> the type of the result
 * @param <E> an exception that the work can throw besides {@link SQLException}
 */
@FunctionalInterface
public interface TransactionBody<T, E extends Exception> {
    /**
     * Reads and writes.
     *
     * @param connection the pool's own connection; the call commits it and closes it
     * @return the result
     * @throws E to roll back
     * @throws SQLException to roll back
     */
    T run(Connection connection) throws E, SQLException;

    /**
     * The work of one transaction without a result.
     *
     * @param <E> an exception that the work can throw besides {@link SQLException}
     */
    @FunctionalInterface
    interface WithoutResult<E extends Exception> {
        /**
         * Reads and writes.
         *
         * @param connection the pool's own connection; the call commits it and closes it
         * @throws E to roll back
         * @throws SQLException to roll back
         */
        void run(Connection connection) throws E, SQLException;
    }
}
