package dev.fencelock.jdbc;

import dev.fencelock.FencelockException;
import dev.fencelock.NativeFence;
import dev.fencelock.NativeFence.Action;
import dev.fencelock.RustLock;
import dev.fencelock.UnsupportedException;
import dev.fencelock.jdbc.Fence.Session;
import dev.fencelock.jdbc.Fence.Start;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Locale;

/** A database transaction in which {@link Fence#write} has written the fence. */
public final class FencedTransaction {
    private final NativeFence machine;
    private final Session session;
    private boolean isVerified;

    FencedTransaction(NativeFence machine, Session session) {
        this.machine = machine;
        this.session = session;
    }

    void checkJoin() throws SQLException {
        run(machine.checkJoin(database()));
    }

    void write(RustLock held, Start start) throws SQLException {
        if (!session.isInTransaction()) {
            throw machine.noTransaction(false);
        }
        run(machine.write(held, database(), start.name().toLowerCase(Locale.ROOT)));
    }

    /**
     * Checks that the transaction still has its fence. Call this right before the commit, and for
     * the newest fence first. After a success, another call does nothing.
     *
     * @throws dev.fencelock.UnfencedException if the transaction has failed or ended; you must then
     *     roll back
     * @throws SQLException if the database fails
     */
    public void verify() throws SQLException {
        if (isVerified) {
            return;
        }
        if (!session.isInTransaction()) {
            throw machine.noTransaction(true);
        }
        run(machine.verify());
        isVerified = true;
    }

    /** Verifies the transaction and commits its connection, in one round trip if possible. */
    void commit(Connection connection) throws SQLException {
        if (session.isInTransaction() && Wrappers.isPlainPostgresql(connection)) {
            run(machine.commit());
        } else {
            verify();
            connection.commit();
        }
    }

    /** Returns the kind of the database, and fails if the core has no fence for it. */
    private String database() throws SQLException {
        String database = session.database();
        try {
            NativeFence.createTable(database);
        } catch (UnsupportedException unknown) {
            String name = machine.names().iterator().next();
            throw new UnsupportedException("lock \"" + name + "\": " + unknown.getMessage() + ". Lock without a fence");
        }
        return database;
    }

    /** Runs the statements that the core asks for, until its procedure ends. */
    private void run(Action action) throws SQLException {
        SQLException lastError = null;
        try {
            while (action.kind().equals("execute")) {
                try {
                    action = machine.executed(execute(action));
                } catch (SQLException error) {
                    lastError = error;
                    action = report(machine, error);
                }
            }
        } catch (FencelockException error) {
            if (lastError != null && error.getCause() == null) {
                error.initCause(SqlErrors.unmistakable(lastError));
            }
            throw error;
        }
        if (!action.kind().equals("done")) {
            throw toException(action, lastError);
        }
    }

    /** Ignores {@code joinsNext}, because pgjdbc confuses two results with {@code prepareThreshold=-1}. */
    private String execute(Action action) throws SQLException {
        return session.execute(action.sql(), action.values().toArray(String[]::new));
    }

    /** Returns the exception to throw for a transaction that couldn't begin. */
    static SQLException beginFailed(NativeFence machine, SQLException error) {
        return toException(report(machine, error), error);
    }

    private static Action report(NativeFence machine, SQLException error) {
        return machine.failed(error.getSQLState(), error.getErrorCode(), error.getMessage());
    }

    private static SQLException toException(Action action, SQLException lastError) {
        if (action.kind().equals("retry")) {
            return new Retry(action.delay().toNanos(), action.release(), lastError);
        }
        return lastError;
    }
}
