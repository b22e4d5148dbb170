package dev.fencelock;

import java.sql.Connection;
import java.sql.SQLException;
import javax.sql.DataSource;

/** One transaction over JDBC, which begins by raising the fence of its lock. */
final class JdbcTransaction {
    /** Set while this thread is in a transaction. A second one could wait for the first forever. */
    private static final ThreadLocal<Boolean> OPEN = new ThreadLocal<>();

    private JdbcTransaction() {}

    static void rejectIfOpen(String name) {
        if (OPEN.get() != null) {
            throw new InvalidArgumentException(
                    "lock \"" + name + "\": a transaction is open, so what it has read may be older than"
                            + " the lock. Take the lock where the transaction begins");
        }
    }

    static <T, E extends Exception> T run(
            Fence fence, DataSource source, TransactionBody<T, E> body) throws E, SQLException {
        Connection connection = source.getConnection();
        OPEN.set(true);
        try {
            boolean autoCommit = connection.getAutoCommit();
            connection.setAutoCommit(false);
            T result;
            try {
                fence.raise(connection);
                result = body.run(connection);
                Fence.checkCommit(connection);
                connection.commit();
            } catch (Throwable error) {
                logErrors(
                        () -> {
                            connection.rollback();
                            connection.setAutoCommit(autoCommit);
                        });
                throw error;
            }
            logErrors(() -> connection.setAutoCommit(autoCommit));
            return result;
        } finally {
            OPEN.remove();
            logErrors(connection::close);
        }
    }

    @FunctionalInterface
    private interface CleanupStep {
        void run() throws SQLException;
    }

    /**
     * Runs a step after the end of the transaction. An error can't change the outcome any more, so
     * it is only logged.
     */
    private static void logErrors(CleanupStep step) {
        try {
            step.run();
        } catch (SQLException | RuntimeException error) {
            Native.LOG.log(System.Logger.Level.DEBUG, "after a transaction", error);
        }
    }
}
