package dev.fencelock;

import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import javax.sql.DataSource;

/** The connection of one {@code inTransaction} call and its nested calls. */
final class JdbcTransaction {
    private static final ThreadLocal<JdbcTransaction> OPEN = new ThreadLocal<>();

    private final DataSource source;

    /** The fences of the outer call and of all nested calls so far. */
    private final List<Fence> fences = new ArrayList<>();

    private FencedConnection connection;
    private boolean hadAutoCommit;

    private JdbcTransaction(DataSource source) {
        this.source = source;
    }

    /** Runs the body under the fence, and closes the fence when the outermost call ends. */
    static <T, E extends Exception> T run(
            Fence fence, DataSource source, TransactionBody<T, E> body) throws E, SQLException {
        JdbcTransaction outer = OPEN.get();
        if (outer != null) {
            return outer.runNested(fence, source, body);
        }
        return fence.<T, E>run(held -> new JdbcTransaction(source).runOutermost(held, body));
    }

    private <T, E extends Exception> T runOutermost(Fence fence, TransactionBody<T, E> body)
            throws E, SQLException {
        boolean hasCommitted = false;
        fences.add(fence);
        try {
            begin(fence);
            OPEN.set(this);
            // Without auto-commit, the connection may carry writes that a retry would roll back.
            if (hadAutoCommit) {
                fence.enter();
            }
            connection.raiseAll();
            connection.lend(fence);
            T result = body.run(connection.proxy);
            connection.proxy.commit();
            hasCommitted = true;
            return result;
        } finally {
            OPEN.remove();
            close(hasCommitted);
        }
    }

    private void begin(Fence fence) throws SQLException {
        try {
            connection = FencedConnection.of(source.getConnection(), false);
            hadAutoCommit = connection.proxy.getAutoCommit();
            connection.proxy.setAutoCommit(false);
        } catch (SQLException error) {
            throw fence.beginFailed(error);
        }
    }

    private <T, E extends Exception> T runNested(
            Fence fence, DataSource nestedSource, TransactionBody<T, E> body) throws E, SQLException {
        boolean joins = false;
        try {
            if (nestedSource != source) {
                // Both may lead to one database, where this thread would wait for itself.
                throw new InvalidArgumentException(
                        "lock \"" + fences.get(0).lock().name() + "\": its transaction is open on another"
                                + " DataSource. Pass the same DataSource, or run one after the other");
            }
            if (fences.stream().noneMatch(outer -> covers(outer.lock(), fence))) {
                connection.checkJoin(fence);
                fence.acquire();
                fences.add(fence);
                joins = true;
            }
        } finally {
            if (!joins) {
                fence.close();
            }
        }
        try {
            connection.raiseAll();
            return body.run(connection.proxy);
        } catch (Throwable error) {
            connection.fail(error);
            throw error;
        }
    }

    /** Returns true if the nested call is a re-entry: it has the same lease, or no other names. */
    private static boolean covers(RustLock outer, Fence nested) {
        return nested.namedLock == null
                ? nested.lock().lease() == outer.lease()
                : outer.tokens().keySet().containsAll(nested.namedLock.names());
    }

    /** Gives the connection back, and releases the locks of the nested calls. */
    private void close(boolean hasCommitted) {
        if (connection != null) {
            connection.lend(null);
            FencedConnection.logErrors(
                    () -> {
                        if (!hasCommitted) {
                            connection.proxy.rollback();
                        }
                        // After a failed rollback, this would commit.
                        connection.proxy.setAutoCommit(hadAutoCommit);
                    });
            FencedConnection.logErrors(connection.proxy::close);
        }
        fences.stream().skip(1).forEach(nested -> FencedConnection.logErrors(nested::close));
    }
}
