package dev.fencelock;

import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;

/**
 * The fence of a lock: a row in your own database, which each transaction under the lock raises
 * first. Later holders then wait for the commit, even if the lock has ended before. A holder that
 * was overtaken is rejected.
 *
 * <p>{@link NamedLock#inTransaction} does all of this. Use this class in a framework that begins
 * the transactions itself.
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

    /** Provides a held lock for each attempt. */
    @FunctionalInterface
    private interface AttemptSource {
        Fence next();
    }

    /** Ends an attempt. */
    @FunctionalInterface
    private interface Release extends AutoCloseable {
        @Override
        void close();
    }

    /**
     * The time limit for the lock and for the wait at the row, and the number of leases that the
     * row rejected.
     */
    private record TimeLimit(long start, Duration timeout, AtomicInteger rejected) {
        /**
         * The time for which to retry a fence that rejects every new lease, if the lock has no time
         * limit.
         */
        private static final Duration RETRY_BUDGET = Duration.ofSeconds(5);

        TimeLimit(Duration timeout) {
            this(System.nanoTime(), timeout, new AtomicInteger());
        }

        private Duration elapsed() {
            return Duration.ofNanos(System.nanoTime() - start);
        }

        Duration remaining() {
            Duration remaining = timeout == null ? null : timeout.minus(elapsed());
            return remaining != null && remaining.isNegative() ? Duration.ZERO : remaining;
        }

        boolean isExceeded() {
            return elapsed().compareTo(timeout == null ? RETRY_BUDGET : timeout) > 0;
        }
    }

    private static final long MIN_RETRY_DELAY_NANOS = 10_000_000;
    private static final long MAX_RETRY_DELAY_NANOS = 500_000_000;

    private final RustLock lock;
    private final TimeLimit limit;

    /** True if the lock was acquired for this work. */
    private final boolean ownsLock;

    /**
     * True if another attempt gets a newer lease. It doesn't if this thread had the lock before.
     */
    private final boolean retryGetsNewLease;

    /** True if the work has done nothing yet, so that it can begin again. */
    private boolean repeatable;

    /** True if a transaction has raised the fence. */
    private boolean wasRaised;

    /** The error that calls for a retry of the work, or null. */
    private Exception retryCause;

    private Fence(
            RustLock lock,
            TimeLimit limit,
            boolean ownsLock,
            boolean retryGetsNewLease,
            boolean repeatable) {
        this.lock = lock;
        this.limit = limit;
        this.ownsLock = ownsLock;
        this.retryGetsNewLease = retryGetsNewLease;
        this.repeatable = repeatable;
    }

    /**
     * Acquires a lock, does the work and releases the lock. If a newer holder overtakes this one
     * before the work has begun, all of this begins again.
     *
     * @param <T> the type of the result
     * @param <E> an exception that the work can throw besides {@link SQLException}
     * @param lock the lock
     * @param timeout the time limit for the lock and for an earlier holder's transaction; null = the
     *     lock's own {@link LockOptions#timeout timeout}
     * @param repeatable true if the work does nothing before it first raises the fence
     * @param body the work
     * @return the result of the work
     * @throws E if the work throws it
     * @throws SQLException if the database fails
     * @throws InvalidArgumentException if the lock is not an exclusive lock of one name
     */
    public static <T, E extends Throwable> T run(
            NamedLock lock, Duration timeout, boolean repeatable, Body<T, E> body)
            throws E, SQLException {
        lock.checkTransaction();
        TimeLimit limit = new TimeLimit(timeout == null ? lock.timeout : timeout);
        return run(
                () -> {
                    Duration remaining = limit.remaining();
                    RustLock held = remaining == null ? lock.acquire() : lock.acquire(remaining);
                    return new Fence(held, limit, true, lock.holdCount() == 1, repeatable);
                },
                body);
    }

    /** Does the work of one transaction under a lock that its owner releases. */
    static <T, E extends Throwable> T run(RustLock held, Body<T, E> body) throws E, SQLException {
        TimeLimit limit = new TimeLimit(null);
        return run(
                () -> {
                    held.checkTransaction();
                    return new Fence(held, limit, false, false, true);
                },
                body);
    }

    private static <T, E extends Throwable> T run(AttemptSource attempts, Body<T, E> body)
            throws E, SQLException {
        long delay = MIN_RETRY_DELAY_NANOS;
        while (true) {
            Fence fence = attempts.next();
            try (Release release = fence::release) {
                return body.run(fence);
            } catch (Throwable error) {
                if (!fence.shouldRetry(error)) {
                    throw error;
                }
            }
            LockSupport.parkNanos(ThreadLocalRandom.current().nextLong(delay));
            delay = Math.min(2 * delay, MAX_RETRY_DELAY_NANOS);
        }
    }

    private void release() {
        if (ownsLock && wasRaised) {
            // The transaction is committed. An error or a long wait here could make the caller
            // repeat it.
            lock.releaseAsync();
        } else if (ownsLock) {
            lock.close();
        }
    }

    /** Returns true if this error or one of its causes calls for a retry of the work. */
    private boolean shouldRetry(Throwable error) {
        Throwable cause = error;
        while (cause != null && cause != retryCause) {
            cause = cause.getCause();
        }
        return cause != null;
    }

    /**
     * Returns the lock that this fence belongs to.
     *
     * @return the lock that you hold
     */
    public RustLock lock() {
        return lock;
    }

    /**
     * Raises the fence. This must be the first statement of the transaction. If it throws, roll
     * back and let the exception leave the work.
     *
     * @param connection a transaction that has just begun
     * @throws InvalidArgumentException if the connection commits each statement by itself
     * @throws LockLostException if a newer holder has been in this database
     * @throws LockTimeoutException if an earlier holder's transaction stays open
     * @throws ConflictException if the database has seen higher tokens than the backend gives
     * @throws UnsupportedException if the table is missing, or fencelock doesn't know the database
     * @throws SQLException if the database fails otherwise
     */
    public void raise(Connection connection) throws SQLException {
        if (connection.getAutoCommit()) {
            throw new InvalidArgumentException(
                    "lock \"" + lock.name() + "\": the connection commits each statement by itself, so it"
                            + " has no transaction that the lock could protect. Turn auto-commit off");
        }
        FenceTable table = new FenceTable(connection);
        try {
            table.raise(lock.name(), lock.token(), rounded(limit.remaining()));
            table.setSavepoint();
        } catch (SQLException error) {
            FencelockException translated = translate(error, connection, table);
            if (translated == null) {
                throw error;
            }
            translated.initCause(error);
            throw translated;
        }
        repeatable = false;
        wasRaised = true;
    }

    /**
     * Rounds up to tenths of a second. The limit is part of the statement's text, and drivers cache
     * statements by their text.
     */
    private static Duration rounded(Duration remaining) {
        return remaining == null ? null : Duration.ofMillis((remaining.toMillis() / 100 + 1) * 100);
    }

    /** Returns the meaning of an error for the lock, or null if the error isn't about the lock. */
    private FencelockException translate(SQLException error, Connection connection, FenceTable table)
            throws SQLException {
        String prefix = "lock \"" + lock.name() + "\": ";
        switch (FenceTable.ErrorKind.of(error)) {
            case REJECTED -> {
                boolean canRetry = repeatable && retryGetsNewLease;
                // The first time, another holder may just have been faster.
                boolean rejectedBefore = canRetry && limit.rejected.getAndIncrement() > 0;
                if (rejectedBefore && lock.isHeld() && limit.isExceeded()) {
                    connection.rollback();
                    return new ConflictException(
                            prefix + "the database has seen the token " + table.highestToken(lock.name())
                                    + ", and a new lease has only "
                                    + Long.toUnsignedString(lock.token())
                                    + ". If the locks or the database were moved, stop all holders and"
                                    + " delete the rows of fencelock_fence");
                }
                FencelockException lost =
                        new LockLostException(
                                prefix + "another holder has been in the database since this lease"
                                        + " began; the transaction was rolled back");
                retryCause = canRetry ? lost : null;
                return lost;
            }
            case BUSY -> {
                // The database may have a shorter limit of its own.
                if (repeatable && !Duration.ZERO.equals(limit.remaining())) {
                    retryCause = error;
                    return null;
                }
                return new LockTimeoutException(
                        prefix + "not acquired in time; the transaction of an earlier holder is"
                                + " still open in the database");
            }
            case TABLE_MISSING -> {
                return new UnsupportedException(
                        prefix + "its database has no table for the fence. Create it: "
                                + table.create());
            }
            case RETRYABLE -> retryCause = repeatable && !limit.isExceeded() ? error : null;
            case OTHER -> {}
        }
        return null;
    }

    /**
     * Prepares {@link #checkCommit} in a transaction that doesn't raise the fence, because an outer
     * transaction has raised it.
     *
     * @param connection a transaction that has just begun
     * @throws SQLException if the database fails
     */
    public static void prepareCommitCheck(Connection connection) throws SQLException {
        new FenceTable(connection).setSavepoint();
    }

    /**
     * Fails if the commit would lose writes. After a failed statement, PostgreSQL turns a commit
     * into a rollback, without an error. After a deadlock, MySQL and MariaDB have already rolled
     * back, and would commit only the later writes. Call this before each commit.
     *
     * @param connection an open transaction
     * @throws SQLException if a statement has failed
     */
    public static void checkCommit(Connection connection) throws SQLException {
        new FenceTable(connection).checkCommit();
    }

    /**
     * Returns the statement that creates the table of the fences, for your migrations.
     *
     * @param database {@code postgresql}, {@code mysql}, {@code mariadb} or {@code sqlite}
     * @return a {@code CREATE TABLE}
     * @throws UnsupportedException for any other database
     */
    public static String createTable(String database) {
        return FenceTable.create(database);
    }
}
