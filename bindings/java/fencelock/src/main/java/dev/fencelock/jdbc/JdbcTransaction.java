package dev.fencelock.jdbc;

import dev.fencelock.FencelockException;
import dev.fencelock.InvalidArgumentException;
import dev.fencelock.NamedLock;
import dev.fencelock.RustLock;
import dev.fencelock.TransactionBody;
import dev.fencelock.TransactionOptions;
import dev.fencelock.jdbc.Fence.Session;
import dev.fencelock.jdbc.Fence.Start;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLTransactionRollbackException;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.logging.Level;
import javax.sql.DataSource;

/**
 * The transaction of one {@code inTransaction} call and its nested calls. This class is public only
 * for the package {@code dev.fencelock}, and can change in any release.
 */
public final class JdbcTransaction {
    /** Lets a nested call join. On a second connection, it would wait for the outer call's row. */
    private static final ThreadLocal<JdbcTransaction> OPEN = new ThreadLocal<>();

    private final DataSource source;
    private final Map<String, Long> fencedTokens = new HashMap<>();

    /** The writes to verify, newest first. */
    private final Deque<FencedTransaction> writes = new ArrayDeque<>();

    /** The fences of nested calls, whose locks last until the transaction has ended. */
    private final List<Fence> joined = new ArrayList<>();

    private Connection connection;
    private boolean hadAutoCommit;

    /** The exception of a nested call, which prevents the commit even if the outer body catches it. */
    private Throwable nestedFailure;

    private JdbcTransaction(DataSource source) {
        this.source = source;
    }

    public static <T, E extends Exception> T run(
            NamedLock lock, DataSource source, TransactionOptions options, TransactionBody<T, E> body)
            throws E, SQLException {
        return run(new Fence(lock, options), source, body);
    }

    public static <T, E extends Exception> T run(
            RustLock held, DataSource source, TransactionOptions options, TransactionBody<T, E> body)
            throws E, SQLException {
        return run(new Fence(held, options), source, body);
    }

    private static <T, E extends Exception> T run(Fence fence, DataSource source, TransactionBody<T, E> body)
            throws E, SQLException {
        JdbcTransaction outer = OPEN.get();
        if (outer != null) {
            return outer.runNested(fence, source, body);
        }
        try {
            return fence.<T, E>run(acquired -> new JdbcTransaction(source).runOutermost(acquired, body));
        } catch (SQLException error) {
            throw SqlErrors.unmistakable(error);
        }
    }

    private <T, E extends Exception> T runOutermost(Fence fence, TransactionBody<T, E> body) throws E, SQLException {
        boolean hasCommitted = false;
        try {
            begin(fence);
            // Without auto-commit, the connection may carry writes that a retry would roll back.
            write(fence, hadAutoCommit ? Start.OWN : Start.JOINED);
            OPEN.set(this);
            T result = body.run(connection);
            commit();
            hasCommitted = true;
            return result;
        } finally {
            OPEN.remove();
            close(hasCommitted);
        }
    }

    private void begin(Fence fence) throws SQLException {
        try {
            connection = source.getConnection();
            hadAutoCommit = connection.getAutoCommit();
            connection.setAutoCommit(false);
        } catch (SQLException error) {
            throw fence.beginFailed(error);
        }
    }

    private void write(Fence fence, Start start) throws SQLException {
        writes.push(fence.write(Session.of(connection), start));
        fencedTokens.putAll(fence.lock().tokens());
    }

    private void commit() throws SQLException {
        if (nestedFailure instanceof FencelockException error) {
            throw error;
        } else if (nestedFailure != null) {
            throw new SQLTransactionRollbackException(
                    "the body caught an exception of a nested call, so the transaction can't commit", nestedFailure);
        }
        FencedTransaction outermost = writes.removeLast();
        for (FencedTransaction write : writes) {
            write.verify();
        }
        outermost.commit(connection);
    }

    private <T, E extends Exception> T runNested(Fence fence, DataSource nestedSource, TransactionBody<T, E> body)
            throws E, SQLException {
        joined.add(fence);
        if (nestedSource != source) {
            // Both may lead to one database, where this thread would wait for itself.
            throw cannotJoin(fence, "is on another DataSource. Pass the same DataSource, or run one after the other");
        }
        boolean isReentry = fencedTokens.keySet().containsAll(fence.names());
        if (isReentry && fence.lock() != null && isOvertaken(fence.lock())) {
            // A re-entry writes no fence, so a stale lease would pass for its successor.
            throw cannotJoin(fence, "has a newer lease of this name. Use that lease, or run one after the other");
        }
        if (!isReentry) {
            checkJoin(fence);
            fence.acquire();
        }
        try {
            if (!isReentry) {
                write(fence, Start.JOINED);
            }
            return body.run(connection);
        } catch (Throwable error) {
            nestedFailure = error;
            throw error;
        }
    }

    private boolean isOvertaken(RustLock lease) {
        return lease.tokens().entrySet().stream().anyMatch(own -> own.getValue() < fencedTokens.get(own.getKey()));
    }

    private void checkJoin(Fence fence) throws SQLException {
        if (!Collections.disjoint(fencedTokens.keySet(), fence.names())) {
            throw cannotJoin(fence, "has only some of these names. Lock all names in the outer call");
        }
        Session session = Session.of(connection);
        // The outer fence has locked all of SQLite, so no commit can be newer than the snapshot.
        if (!session.database().equals("sqlite")) {
            fence.checkJoin(session);
        }
    }

    private static InvalidArgumentException cannotJoin(Fence fence, String reason) {
        String name = fence.names().iterator().next();
        return new InvalidArgumentException("lock \"" + name + "\": the enclosing transaction " + reason);
    }

    /** Returns the connection to its pool, and releases the locks of the nested calls. */
    private void close(boolean hasCommitted) {
        if (connection != null) {
            logErrors(() -> {
                if (!hasCommitted) {
                    connection.rollback();
                }
                // After a failed rollback, this would commit.
                connection.setAutoCommit(hadAutoCommit);
            });
            logErrors(connection::close);
        }
        joined.forEach(fence -> logErrors(fence::close));
    }

    /** Runs a step whose error can't change the outcome of the transaction any more. */
    private static void logErrors(AutoCloseable step) {
        try {
            step.close();
        } catch (Exception error) {
            Fence.LOG.log(Level.FINE, "after a transaction", error);
        }
    }
}
