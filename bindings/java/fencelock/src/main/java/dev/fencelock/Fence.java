package dev.fencelock;

import dev.fencelock.FencedTransaction.Retry;
import dev.fencelock.FencedTransaction.Start;
import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.concurrent.locks.LockSupport;

/**
 * The fence of a lock: a row in your own database, which each transaction under the lock raises
 * first. Later holders then wait for the commit, even if the lock has ended before. A holder that
 * was overtaken is rejected.
 *
 * <p>{@link NamedLock#inTransaction} does all of this. Use this class in a framework that begins
 * the transactions itself. A fence belongs to the thread that runs its work.
 */
public final class Fence {
    /**
     * Work under a lock that begins transactions.
     *
     * @param <T> the type of the result
     * @param <E> an exception that the work can throw besides {@link SQLException}
     */
    @FunctionalInterface
    public interface Body<T, E extends Throwable> {
        /**
         * Does the work.
         *
         * @param fence the fence, to be raised first in each transaction
         * @return the result
         * @throws E if the work fails
         * @throws SQLException if the database fails
         */
        T run(Fence fence) throws E, SQLException;
    }

    /** The lock to acquire, or null if the caller holds it. */
    final NamedLock namedLock;

    private final TransactionOptions options;
    private RustLock held;

    /** The first transaction. Its timeout includes the wait for the lock. */
    private FencedTransaction first;

    /** True if the work has done nothing yet, so that it can begin again. */
    private boolean repeatable = true;

    /** True until a transaction has raised the fence, or has failed to do so for good. */
    private boolean isEntering = true;

    /** True if a transaction has raised the fence. */
    private boolean wasRaised;

    /** The exception that calls for a retry of the work, or null. */
    private Retry retry;

    Fence(NamedLock lock, TransactionOptions options) {
        this.namedLock = lock;
        this.options = options.timeout == null ? options.timeout(lock.timeout) : options;
        this.first = lock.newTransaction(this.options);
    }

    Fence(RustLock held, TransactionOptions options) {
        held.check();
        this.namedLock = null;
        this.options = options;
        this.held = held;
        this.first = newTransaction(options);
    }

    /**
     * Acquires a lock, does the work and releases the lock. If a newer holder overtakes this one
     * before the work has begun, all of this begins again.
     *
     * <p>Once a transaction has raised the fence, an error of the release is only logged.
     *
     * @param <T> the type of the result
     * @param <E> an exception that the work can throw besides {@link SQLException}
     * @param lock an exclusive lock of one or more names
     * @param options the options; each later transaction has the whole timeout again
     * @param repeatable true if the work does nothing before it first raises the fence
     * @param body the work
     * @return the result of the work
     * @throws E if the work throws it
     * @throws SQLException if the database fails
     * @throws InvalidArgumentException if others can share the lock
     */
    public static <T, E extends Throwable> T run(
            NamedLock lock, TransactionOptions options, boolean repeatable, Body<T, E> body)
            throws E, SQLException {
        Fence fence = new Fence(lock, options);
        fence.repeatable = repeatable;
        return fence.run(body);
    }

    /** Does the work with the retries that the core asks for, and then closes the fence. */
    <T, E extends Throwable> T run(Body<T, E> body) throws E, SQLException {
        try (Cleanup cleanup = this::close) {
            while (true) {
                acquire();
                try {
                    return body.run(this);
                } catch (Throwable error) {
                    if (!isCausedByRetry(error)) {
                        throw error;
                    }
                }
                prepareRetry();
            }
        }
    }

    /** A step whose exception doesn't hide the exception of the work. */
    private interface Cleanup extends AutoCloseable {
        @Override
        void close();
    }

    /** Acquires the lock, unless this fence has it. */
    void acquire() {
        if (held != null) {
            return;
        }
        Duration timeLeft = first.timeLeft();
        held = timeLeft == null ? namedLock.acquire() : namedLock.acquire(timeLeft);
        if (namedLock.holdCount() > 1) {
            // The thread had the lock before, so another attempt would get the same lease.
            first.close();
            first = newTransaction(options.timeout(timeLeft));
        }
    }

    private FencedTransaction newTransaction(TransactionOptions limits) {
        return new FencedTransaction(held.lease().handle(), true, limits);
    }

    private boolean isCausedByRetry(Throwable error) {
        Throwable cause = error;
        while (cause != null && cause != retry) {
            cause = cause.getCause();
        }
        return cause != null;
    }

    private void prepareRetry() {
        if (retry.releasesLock) {
            releaseAndLogErrors();
            held = null;
        }
        LockSupport.parkNanos(retry.delayNanos);
        if (Thread.currentThread().isInterrupted()) {
            throw new CancelledException("the thread was interrupted");
        }
    }

    /** Releases the lock if this fence has acquired it, and waits for that release. */
    void close() {
        first.close();
        if (namedLock == null || held == null) {
            return;
        }
        if (wasRaised) {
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
            Native.LOG.warning(error.getMessage());
        }
    }

    /**
     * Returns the lock that this fence belongs to.
     *
     * @return the lock that you hold
     */
    public RustLock lock() {
        return held;
    }

    /**
     * Raises the fence. This must come before all other statements of the transaction. If it
     * throws, roll back and let the exception leave the work, as itself or as a cause.
     *
     * <p>{@link TransactionRunner} lists the unchecked exceptions.
     *
     * @param connection a transaction that has just begun
     * @param depth the number of fences that this transaction already has
     * @return the transaction, which you must verify and close
     * @throws SQLException if the database fails, or if the work must begin again
     */
    public FencedTransaction raise(Connection connection, int depth) throws SQLException {
        return raise(connection, repeatable ? Start.FOREIGN : Start.LATE, depth);
    }

    FencedTransaction raise(Connection connection, Start start, int depth) throws SQLException {
        FencedTransaction transaction = first;
        if (!repeatable) {
            transaction = newTransaction(isEntering ? options.timeout(first.timeLeft()) : options);
        }
        try {
            transaction.raise(connection, held.lease().handle(), start, depth);
        } catch (Retry signal) {
            retry = signal;
            throw signal;
        } catch (Throwable error) {
            repeatable = false;
            isEntering = false;
            transaction.close();
            throw error;
        }
        repeatable = false;
        isEntering = false;
        wasRaised = true;
        return transaction;
    }

    /**
     * Prepares the verification of a transaction, and doesn't raise the fence. Use this if an outer
     * transaction holds the row on another connection, so that {@link #raise} would wait for it.
     *
     * @param connection a transaction that has just begun
     * @param depth the number of fences that this transaction already has
     * @return the transaction, which you must verify and close
     * @throws SQLException if the database fails
     */
    public FencedTransaction watch(Connection connection, int depth) throws SQLException {
        FencedTransaction transaction = newTransaction(options);
        try {
            transaction.watch(connection, depth);
            return transaction;
        } catch (Throwable error) {
            transaction.close();
            throw error;
        }
    }

    /** Fails if the open transaction reads from a snapshot. Call this before {@link #acquire}. */
    void checkJoin(Connection connection) throws SQLException {
        first.checkJoin(connection);
    }

    /** Returns the exception to throw if the first transaction couldn't begin. */
    SQLException beginFailed(SQLException error) throws SQLException {
        try {
            first.beginFailed(error);
            return error;
        } catch (Retry signal) {
            retry = signal;
            return signal;
        }
    }

    /**
     * Returns the statement that creates the table of the fences, for your migrations.
     *
     * @param database {@code postgresql}, {@code mysql}, {@code mariadb}, {@code sqlite} or {@code
     *     h2}
     * @return a {@code CREATE TABLE}
     * @throws UnsupportedException for an unknown database
     */
    public static String createTable(String database) {
        byte[] name = Arguments.utf8(database, "database");
        byte[] sql = Call.now((callId, out) -> Native.fenceTable(name, out)).details();
        return new String(sql, StandardCharsets.UTF_8);
    }
}
