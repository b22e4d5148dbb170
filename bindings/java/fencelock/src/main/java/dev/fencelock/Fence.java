package dev.fencelock;

import dev.fencelock.FencedTransaction.Retry;
import java.nio.charset.StandardCharsets;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.locks.LockSupport;

/**
 * The fence of a lock: a row in your own database, which each transaction under the lock raises
 * first. Later holders then wait for the commit, even if the lock has ended before. A holder that
 * was overtaken is rejected.
 *
 * <p>{@link NamedLock#inTransaction} does all of this. Use this class in a framework that begins
 * the transactions itself. A fence belongs to the thread that runs its work, and each {@link
 * FencedConnection} raises the fences of its thread.
 */
public final class Fence implements AutoCloseable {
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
         * Returns the kind of the database.
         *
         * @return a name as for {@link #createTable}, or {@code mongodb}
         * @throws SQLException if the database fails
         */
        String database() throws SQLException;

        /**
         * Runs a statement.
         *
         * @param statement SQL, or a command in JSON for MongoDB
         * @param values one text for each {@code ?}
         * @return the first value of the first row as text, or null if there is no row
         * @throws SQLException with the database's SQLSTATE and error code
         */
        String execute(String statement, String[] values) throws SQLException;
    }

    /** The state of a transaction before its fence. The order is that of the core's {@code Start}. */
    public enum Start {
        /** You've just begun it, and the work can begin again. */
        OWN,
        /** A library has just begun it, and the work can begin again. */
        FOREIGN,
        /** It has run no statement, but the work has begun. */
        LATE,
        /** It has run statements, and has passed {@link #checkJoin}. */
        JOINED
    }

    /** The fences of one thread, and its transactions under them. */
    static final class Scope {
        final List<Fence> fences = new ArrayList<>();

        /** The open JDBC transactions that have a fence. */
        final List<OpenFences> transactions = new ArrayList<>();
    }

    /** Has no entry for a thread without a lock. */
    private static final ThreadLocal<Scope> SCOPE = new ThreadLocal<>();

    /** The lock to acquire, or null if the caller holds it. */
    final NamedLock namedLock;

    /** The addresses of the databases in which a connection has committed the token in advance. */
    final Set<String> storedIn = new HashSet<>();

    private final TransactionOptions options;
    private RustLock held;

    /** The scope that lists this fence, or null while the work isn't running. */
    private Scope scope;

    /** The first transaction, whose timeout includes the wait for the lock. Null if shared. */
    private FencedTransaction first;

    /** The connections that may have begun a transaction before {@link #enter}. */
    private final List<FencedConnection> candidates = new ArrayList<>();

    /** True until a transaction has raised the fence, or has failed to do so for good. */
    private boolean isEntering = true;

    /** True if a transaction has raised the fence. */
    private boolean wasRaised;

    private boolean isKept;

    /** The exception that calls for a retry of the work, or null. */
    private Retry retry;

    Fence(NamedLock lock, TransactionOptions options) {
        this.namedLock = lock;
        this.options = options.timeout == null ? options.timeout(lock.timeout) : options;
        this.first = lock.newTransaction(this.options);
    }

    Fence(RustLock held, TransactionOptions options) {
        this.namedLock = null;
        this.options = options;
        this.held = held;
        if (options != null) {
            held.check();
            this.first = newTransaction(options);
        }
    }

    /**
     * Acquires a lock, does the work and releases the lock. If a newer holder overtakes this one
     * in {@link #enter}, all of this begins again.
     *
     * <p>Once a transaction has raised the fence, an error of the release is only logged.
     *
     * @param <T> the type of the result
     * @param <E> an exception that the work can throw besides {@link SQLException}
     * @param lock an exclusive lock of one or more names
     * @param options the options; each later transaction has the whole timeout again
     * @param body the work
     * @return the result of the work
     * @throws E if the work throws it
     * @throws SQLException if the database fails
     * @throws InvalidArgumentException if others can share the lock
     */
    public static <T, E extends Throwable> T run(
            NamedLock lock, TransactionOptions options, Body<T, E> body) throws E, SQLException {
        return new Fence(lock, options).run(body);
    }

    /**
     * Rejects the writes of this thread until you close the result. A lock that others can share
     * has no row to raise, so it protects no write.
     *
     * @param held a reader's lock or a permit, which you release yourself
     * @return a fence for which {@link #isShared} is true
     */
    public static Fence shared(RustLock held) {
        Fence fence = new Fence(held, null);
        fence.acquire();
        return fence;
    }

    /**
     * Returns the fences that the current thread works under.
     *
     * @return a copy, oldest first
     */
    public static List<Fence> ofThisThread() {
        Scope current = SCOPE.get();
        return current == null ? Collections.emptyList() : new ArrayList<>(current.fences);
    }

    /** Returns the scope of the current thread, or null if it's under no lock. */
    static Scope currentScope() {
        return SCOPE.get();
    }

    /** Does the work with the retries that the core asks for, and then closes the fence. */
    <T, E extends Throwable> T run(Body<T, E> body) throws E, SQLException {
        try (Cleanup cleanup = this::closeUnlessKept) {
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

    /** Acquires the lock unless this fence has it, and puts the thread under this fence. */
    void acquire() {
        if (held == null) {
            Duration timeLeft = first.timeLeft();
            held = timeLeft == null ? namedLock.acquire() : namedLock.acquire(timeLeft);
            if (namedLock.holdCount() > 1) {
                // The thread had the lock before, so another attempt would get the same lease.
                first.close();
                first = newTransaction(options.timeout(timeLeft));
            }
        }
        if (SCOPE.get() == null) {
            SCOPE.set(new Scope());
        }
        scope = SCOPE.get();
        scope.fences.add(this);
    }

    private void leaveScope() {
        candidates.clear();
        if (scope != null && scope.fences.remove(this) && scope.fences.isEmpty()) {
            SCOPE.remove();
        }
        scope = null;
    }

    private FencedTransaction newTransaction(TransactionOptions limits) {
        return new FencedTransaction(held.lease().handle(), true, limits);
    }

    /** The first transaction gets the rest of the timeout, and each later one gets all of it. */
    private FencedTransaction newLateTransaction() {
        return newTransaction(isEntering ? options.timeout(first.timeLeft()) : options);
    }

    private boolean isCausedByRetry(Throwable error) {
        Throwable cause = error;
        while (cause != null && cause != retry) {
            cause = cause.getCause();
        }
        return cause != null;
    }

    private void prepareRetry() {
        leaveScope();
        if (retry.releasesLock) {
            releaseAndLogErrors();
            held = null;
        }
        sleep(retry.delayNanos);
    }

    private static void sleep(long nanos) {
        LockSupport.parkNanos(nanos);
        if (Thread.currentThread().isInterrupted()) {
            throw new CancelledException("the thread was interrupted");
        }
    }

    /** Keeps the thread under this fence after {@link #run} returns, until you call {@link #close}. */
    public void keep() {
        isKept = true;
    }

    private void closeUnlessKept() {
        if (!isKept) {
            close();
        }
    }

    /**
     * Ends the work under this fence. It releases the lock if this fence has acquired it, and waits
     * for that release. Call it on the thread of the work; closing twice is fine.
     *
     * @throws LockLostException if the lock was lost, and no transaction has raised the fence
     */
    @Override
    public void close() {
        leaveScope();
        if (first != null) {
            first.close();
        }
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
     * Returns true if this fence can't be raised, and only rejects writes.
     *
     * @return true for the result of {@link #shared}
     */
    public boolean isShared() {
        return first == null;
    }

    /**
     * Returns true if a {@link FencedConnection} has this fence in a transaction that is still open.
     *
     * @return false after the commit or rollback
     */
    public boolean isInOpenTransaction() {
        return scope != null && scope.transactions.stream().anyMatch(open -> open.contains(this));
    }

    /** Notes a connection that was lent or has left auto-commit while this was the newest fence. */
    void addCandidate(FencedConnection connection) {
        if (isEntering && !isShared() && !candidates.contains(connection)) {
            candidates.add(connection);
        }
    }

    /**
     * Raises the fence now in the JDBC transactions that have begun since the acquire. Call this
     * only while the work has done nothing else, so that it can begin again.
     *
     * <p>The call is optional. Without it, an overtaken holder fails instead of acquiring the lock
     * again, and a holder keeps its connection while it waits at the row.
     *
     * @throws SQLException if the database fails, or if the work must begin again; roll back, and
     *     let the exception leave the work, as itself or as a cause
     */
    public void enter() throws SQLException {
        for (FencedConnection connection : new ArrayList<>(candidates)) {
            connection.enter(this);
        }
    }

    /**
     * Fails unless a transaction that has run statements can get the fence.
     *
     * @param session the open transaction
     * @throws InvalidArgumentException if the transaction reads from a snapshot
     * @throws SQLException if the database fails
     */
    public void checkJoin(Session session) throws SQLException {
        if (held == null) {
            first.checkJoin(session);
            return;
        }
        try (FencedTransaction check = newTransaction(options)) {
            check.checkJoin(session);
        }
    }

    /**
     * Raises the fence in a transaction that isn't on a {@link FencedConnection}. If this throws,
     * roll back and let the exception leave the work, as itself or as a cause.
     *
     * <p>{@link TransactionRunner} lists the unchecked exceptions.
     *
     * @param session the open transaction
     * @param start its state; only the first transaction of the work can begin again
     * @param depth the number of fences that this transaction already has
     * @return the transaction, which you must verify and close
     * @throws SQLException if the database fails, or if the work must begin again
     */
    public FencedTransaction raise(Session session, Start start, int depth) throws SQLException {
        boolean canRestart = isEntering && (start == Start.OWN || start == Start.FOREIGN);
        FencedTransaction transaction = first;
        if (!canRestart) {
            transaction = newLateTransaction();
        }
        try {
            Start origin = canRestart || start == Start.JOINED ? start : Start.LATE;
            transaction.raise(session, held.lease().handle(), origin, depth);
        } catch (Retry signal) {
            retry = signal;
            throw signal;
        } catch (Throwable error) {
            isEntering = false;
            transaction.close();
            throw error;
        }
        isEntering = false;
        wasRaised = true;
        return transaction;
    }

    /**
     * Raises the fence in a database that aborts the transaction if the fence is busy, as MongoDB
     * does. Unless the work can begin again, this call waits and retries by itself.
     *
     * @param session a transaction that has run no statement of the work
     * @param start {@link Start#OWN} if the work can begin again, or else {@link Start#LATE}
     * @param restart rolls the transaction back, and begins another one in the same session
     * @return the transaction, which you must verify and close
     * @throws SQLException if the database fails, or if the work must begin again
     * @throws CancelledException if the thread is interrupted while it waits
     */
    public FencedTransaction raise(Session session, Start start, Runnable restart) throws SQLException {
        if (isEntering && start == Start.OWN) {
            return raise(session, start, 0);
        }
        FencedTransaction transaction = newLateTransaction();
        isEntering = false;
        try {
            while (true) {
                try {
                    transaction.raise(session, held.lease().handle(), Start.OWN, 0);
                    wasRaised = true;
                    return transaction;
                } catch (Retry signal) {
                    sleep(signal.delayNanos);
                    restart.run();
                }
            }
        } catch (Throwable error) {
            transaction.close();
            throw error;
        }
    }

    boolean wasRaised() {
        return wasRaised;
    }

    /** Prepares the verification of a transaction whose row another connection of this thread holds. */
    FencedTransaction watch(Session session, int depth) throws SQLException {
        FencedTransaction transaction = newTransaction(options);
        try {
            transaction.watch(session, depth);
            return transaction;
        } catch (Throwable error) {
            transaction.close();
            throw error;
        }
    }

    FencelockException autoCommitError() {
        try (FencedTransaction transaction = newTransaction(options)) {
            return transaction.autoCommitError();
        }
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
