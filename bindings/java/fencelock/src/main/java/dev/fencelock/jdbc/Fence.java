package dev.fencelock.jdbc;

import dev.fencelock.CancelledException;
import dev.fencelock.FencelockException;
import dev.fencelock.NamedLock;
import dev.fencelock.NativeFence;
import dev.fencelock.Reentry;
import dev.fencelock.RustLock;
import dev.fencelock.TransactionOptions;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.concurrent.locks.LockSupport;
import java.util.logging.Logger;

/**
 * The fence of a lock: a row in your own database, which a transaction writes first. Later holders
 * then wait for its commit, even if the lock has ended first, and a stale holder is rejected.
 *
 * <p>{@link NamedLock#inTransaction} does all of this. Use this class in a framework that begins
 * the transactions itself: inside {@link #run}, begin, {@link #write}, do the work, {@link
 * FencedTransaction#verify verify} and commit. A fence isn't thread-safe.
 */
public final class Fence implements AutoCloseable {
    /**
     * Work under a lock that begins or joins a transaction.
     *
     * @param <T> the type of the result
     * @param <E> an exception that the work can throw besides {@link SQLException}
     */
    @FunctionalInterface
    public interface Body<T, E extends Throwable> {
        /**
         * Does the work. The part before {@link Fence#write} can run several times.
         *
         * @param fence the fence of the lock
         * @return the result
         * @throws E if the work fails
         * @throws SQLException if the database fails
         */
        T run(Fence fence) throws E, SQLException;
    }

    /** An open transaction of a database driver, in which the fence runs its statements. */
    public interface Session {
        /**
         * Returns the session of a JDBC connection.
         *
         * @param connection a connection without auto-commit, which you commit and close yourself
         * @return the session
         */
        static Session of(Connection connection) {
            return new JdbcSession(connection);
        }

        /**
         * Returns the kind of the database.
         *
         * @return a name as for {@link Fence#createTable}, or {@code mongodb}
         * @throws SQLException if the database fails
         */
        String database() throws SQLException;

        /**
         * Runs a statement.
         *
         * @param statement SQL, or a command in JSON for MongoDB
         * @param values one string for each {@code ?}
         * @return the first value of the first row as text, or null if there is no row
         * @throws SQLException with the database's SQLSTATE and error code
         */
        String execute(String statement, String[] values) throws SQLException;

        /**
         * Returns false if the driver shows that a statement would run outside a transaction.
         *
         * @return true by default
         * @throws SQLException if the database fails
         */
        default boolean isInTransaction() throws SQLException {
            return true;
        }
    }

    /** The state of a transaction before its fence. The order is that of the core's {@code Start}. */
    public enum Start {
        /** You've just begun the transaction, and can restart it. */
        OWN,
        /** As {@link #OWN}, but more statements check for auto-commit, a savepoint and a snapshot. */
        UNVERIFIED,
        /** You can't restart it. If statements may have run, call {@link Fence#checkJoin} first. */
        JOINED
    }

    static final Logger LOG = Logger.getLogger("dev.fencelock");

    /** The lock to acquire, or null if the caller holds and releases it. */
    private final NamedLock namedLock;

    private final TransactionOptions options;

    /** The state machines to free. The newest one is in use. */
    private final List<NativeFence> machines = new ArrayList<>();

    private RustLock held;
    private boolean wasWritten;
    private boolean isKept;

    /** The pending request to run the body again, or null. */
    private Retry retry;

    Fence(NamedLock lock, TransactionOptions options) {
        this.namedLock = lock;
        this.options = options;
        machines.add(NativeFence.of(lock, options));
    }

    Fence(RustLock held, TransactionOptions options) {
        held.check();
        this.namedLock = null;
        this.options = options;
        this.held = held;
        machines.add(NativeFence.of(held, options));
    }

    /**
     * Returns the statement that creates the fence table, for your migrations.
     *
     * @param database {@code postgresql}, {@code mysql}, {@code mariadb}, {@code sqlite} or {@code
     *     h2}
     * @return a {@code CREATE TABLE}
     * @throws dev.fencelock.UnsupportedException for an unknown database
     */
    public static String createTable(String database) {
        return NativeFence.createTable(database);
    }

    /**
     * Acquires a lock, runs the body and {@link #close closes} the fence. The body runs again if
     * {@link #write} asks for that.
     *
     * @param <T> the type of the result
     * @param <E> an exception that the body can throw besides {@link SQLException}
     * @param lock an exclusive lock of one or more names
     * @param options the timeout for all waits together, and the eviction setting
     * @param body the work
     * @return the result of the body
     * @throws E if the body throws it
     * @throws SQLException if the database fails
     * @throws dev.fencelock.InvalidArgumentException if others can share the lock
     * @throws CancelledException if the thread is interrupted while it waits; the lock is released
     */
    public static <T, E extends Throwable> T run(NamedLock lock, TransactionOptions options, Body<T, E> body)
            throws E, SQLException {
        return new Fence(lock, options).run(body);
    }

    <T, E extends Throwable> T run(Body<T, E> body) throws E, SQLException {
        try (Cleanup _ = this::closeUnlessKept) {
            while (true) {
                acquire();
                try {
                    return body.run(this);
                } catch (Throwable error) {
                    // A framework may have replaced the exception of `write` with its own.
                    if (retry == null || error instanceof Error) {
                        throw error;
                    }
                }
                prepareRetry();
            }
        }
    }

    /** A step whose exception doesn't hide the exception of the body. */
    private interface Cleanup extends AutoCloseable {
        @Override
        void close();
    }

    void acquire() {
        if (held != null) {
            return;
        }
        held = Reentry.acquire(namedLock, machine().timeLeft());
        if (Reentry.depth(namedLock) > 1) {
            // The thread had the lock before, so another attempt would get the same lease.
            addMachineForLease();
        }
    }

    private void prepareRetry() {
        if (retry.releasesLock) {
            releaseAndLogErrors();
            held = null;
        }
        LockSupport.parkNanos(retry.delayNanos);
        retry = null;
        if (Thread.currentThread().isInterrupted()) {
            throw new CancelledException("the thread was interrupted");
        }
    }

    private NativeFence machine() {
        return machines.getLast();
    }

    private void addMachineForLease() {
        machines.add(NativeFence.of(held, options.timeout(machine().timeLeft())));
    }

    Collection<String> names() {
        return machine().names();
    }

    /**
     * Returns the lock that this fence belongs to.
     *
     * @return the lock that you hold; a retry can replace it
     */
    public RustLock lock() {
        return held;
    }

    /**
     * Checks that a transaction that has run statements will see the commits of earlier holders.
     *
     * @param session the open transaction
     * @throws dev.fencelock.InvalidArgumentException if the transaction reads from a snapshot
     * @throws SQLException if the database fails
     */
    public void checkJoin(Session session) throws SQLException {
        new FencedTransaction(machine(), session).checkJoin();
    }

    /**
     * Writes the fence for all names of the lock, after the transaction of an earlier holder has
     * ended. If this throws, roll back and let an exception leave the body. Write a name only once
     * in each transaction.
     *
     * <p>{@link dev.fencelock.TransactionRunner} lists the unchecked exceptions.
     *
     * @param session the open transaction
     * @param start its state; after one successful write, each value counts as {@link Start#JOINED}
     * @return the transaction, which you must verify before its commit
     * @throws SQLException if the database fails, or if the body must run again
     */
    public FencedTransaction write(Session session, Start start) throws SQLException {
        if (retry != null) {
            // Code inside the body has caught the request, but only `run` can get a newer token.
            throw retry;
        }
        if (wasWritten) {
            addMachineForLease();
        }
        FencedTransaction transaction = new FencedTransaction(machine(), session);
        try {
            transaction.write(held, wasWritten ? Start.JOINED : start);
        } catch (SQLException error) {
            throw noteRetry(error);
        }
        wasWritten = true;
        return transaction;
    }

    /** Returns the exception to throw for a transaction that couldn't begin. */
    SQLException beginFailed(SQLException error) {
        return noteRetry(FencedTransaction.beginFailed(machine(), error));
    }

    private SQLException noteRetry(SQLException error) {
        if (error instanceof Retry requested) {
            retry = requested;
        }
        return error;
    }

    /** Keeps the lock after {@link #run} has ended, until you call {@link #close}. */
    public void keep() {
        isKept = true;
    }

    private void closeUnlessKept() {
        if (!isKept) {
            close();
        }
    }

    /**
     * Releases the lock, and waits for that release. Call it after the transaction has ended.
     * Closing again is harmless.
     *
     * @throws dev.fencelock.LockLostException if the lock was lost, and the fence was never written
     */
    @Override
    public void close() {
        machines.forEach(NativeFence::close);
        if (namedLock == null || held == null) {
            return;
        }
        if (wasWritten) {
            // The transaction may be committed. An error here could make the caller repeat it.
            releaseAndLogErrors();
        } else {
            held.close();
        }
    }

    private void releaseAndLogErrors() {
        try {
            held.close();
        } catch (FencelockException error) {
            LOG.warning(error.getMessage());
        }
    }
}
