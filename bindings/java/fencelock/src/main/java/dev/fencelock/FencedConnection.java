package dev.fencelock;

import dev.fencelock.Fence.Start;
import dev.fencelock.JdbcProxy.DriverCall;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLTransactionRollbackException;
import java.sql.Savepoint;
import java.sql.Statement;
import java.util.logging.Level;
import javax.sql.DataSource;

/**
 * Wraps JDBC connections, so that the fence follows the work. Outside a lock, a wrapper only passes
 * each call on. While its thread is under a {@link Fence}, these rules hold:
 *
 * <ul>
 *   <li>Each transaction raises the thread's fences before its first statement, and verifies them
 *       before its commit. That includes a read-only transaction, so a replica is rejected.
 *   <li>Without {@link Fence#enter}, the token is committed before the first such transaction.
 *   <li>In auto-commit, each statement gets a fenced transaction of its own.
 *   <li>A transaction that has run statements before the lock needs READ COMMITTED.
 *   <li>If another connection of the thread holds the row, a transaction relies on that row. It
 *       confirms the row right before its own commit.
 * </ul>
 *
 * <p>A statement or a commit throws the unchecked exceptions that {@link TransactionRunner} lists.
 * After such an exception of the fence, the transaction can only roll back.
 */
public final class FencedConnection {
    // JdbcProxy routes the calls here. This class decides when a fence is due, and OpenFences keeps it.

    final Connection proxy;
    private final Connection target;
    private final JdbcSession session;
    private final boolean isLazy;

    /** The scope of the last lock. It still applies if the work lends the connection to a thread. */
    private Fence.Scope scope;

    /** True if the target has a wrapper of its own, which does all the work. Null until asked. */
    private Boolean hasInnerWrapper;

    /** The fence whose body has borrowed the connection, or null. */
    private Fence borrower;

    /** True if the user has called {@code setReadOnly(true)}. */
    private boolean isReadOnly;

    /** True if work under a lock has one of the driver's own objects, which bypass the proxy. */
    private boolean wasUnwrapped;

    // The state of the open transaction.

    private final OpenFences openFences;

    /** True if the transaction began by leaving auto-commit, so that it carries nothing older. */
    private boolean isFresh;

    private boolean hasRunStatement;

    /** True if the driver has been told to allow the write of the fence, despite {@link #isReadOnly}. */
    private boolean isReadOnlyLifted;

    /** The exception after which nothing may run or commit, even if the work catches it. */
    private Throwable failure;

    private FencedConnection(Connection target, boolean isLazy) {
        this.target = target;
        this.session = new JdbcSession(target);
        this.openFences = new OpenFences(session);
        this.isLazy = isLazy;
        this.proxy = JdbcProxy.create(Connection.class, new JdbcProxy(this, target, null));
        offerToNewestFence();
    }

    /**
     * Wraps the connections of a pool. Use the result everywhere, so that work under a lock can't
     * take a connection without a fence.
     *
     * @param source a pool
     * @return a data source that passes each call on
     */
    public static DataSource wrap(DataSource source) {
        return JdbcProxy.ofDataSource(source);
    }

    /**
     * Wraps a connection that a pool has just lent.
     *
     * @param connection the connection; a wrapper is returned as it is
     * @param isLazy true if the connection chooses its database at its first statement, so that
     *     {@link Fence#enter} must leave it alone
     * @return the wrapper
     */
    public static Connection wrap(Connection connection, boolean isLazy) {
        return of(connection, isLazy).proxy;
    }

    static FencedConnection of(Connection connection, boolean isLazy) {
        JdbcProxy wrapper = JdbcProxy.of(connection);
        return wrapper == null ? new FencedConnection(connection, isLazy) : wrapper.owner;
    }

    /** Keeps a body from closing the connection or returning to auto-commit. Null ends that. */
    void lend(Fence fence) {
        borrower = fence;
    }

    // Raising.

    private void offerToNewestFence() {
        Fence.Scope current = followThread();
        if (current != null) {
            current.fences.get(current.fences.size() - 1).addCandidate(this);
        }
    }

    /** Adopts and returns the scope of the current thread. Returns null outside a lock. */
    private Fence.Scope followThread() {
        Fence.Scope current = Fence.currentScope();
        if (current != null) {
            scope = current;
            openFences.moveTo(current);
        }
        return current;
    }

    /** Returns true if the thread is under a lock, or has lent this connection from under one. */
    boolean hasLock() {
        followThread();
        return scope != null && !scope.fences.isEmpty();
    }

    /** Returns true if this wrapper must apply the rules of a lock now. */
    private boolean isUnderLock() {
        if (!hasLock()) {
            return false;
        }
        if (hasInnerWrapper == null) {
            hasInnerWrapper = JdbcSession.isWrapperFor(target, FencedConnection.class);
        }
        return !hasInnerWrapper;
    }

    /** Raises the fences in a transaction that has just begun. Only {@code newest} can restart. */
    void enter(Fence newest) throws SQLException {
        if (!isLazy && !target.isClosed() && !target.getAutoCommit() && isUnderLock()) {
            Fence entering = hasRunStatement ? null : newest;
            storeTokensFirst(entering);
            raiseAll(entering);
        }
    }

    /** Raises the fences now, as the next statement would. */
    void raiseAll() throws SQLException {
        if (isUnderLock()) {
            raiseAll(null);
        }
    }

    private void raiseAll(Fence entering) throws SQLException {
        checkFailure();
        for (Fence fence : scope.fences) {
            if (fence.isShared() || openFences.contains(fence)) {
                continue;
            }
            if (target.getAutoCommit()) {
                throw fence.autoCommitError();
            }
            session.checkSupported(fence);
            checkJoin(fence);
            orFail(() -> addFence(fence, fence == entering));
        }
    }

    private void addFence(Fence fence, boolean canRestart) throws SQLException {
        liftReadOnly();
        if (openFences.relyOnHolder(fence)) {
            return;
        } else if (canRestart) {
            // The statements of another fence may have begun a snapshot.
            openFences.raise(fence, isFresh && openFences.isEmpty() ? Start.OWN : Start.FOREIGN);
        } else {
            boolean wasRaised = fence.wasRaised();
            openFences.raise(fence, hasRunStatement ? Start.JOINED : Start.LATE);
            if (wasRaised) {
                // A newer holder may have come and rolled back, which leaves no trace in the row.
                fence.lock().check();
            }
        }
    }

    private void liftReadOnly() throws SQLException {
        if (!isReadOnly || isReadOnlyLifted) {
            return;
        } else if (hasRunStatement) {
            throw unfenced(
                    "a read-only transaction is open, so the fence can't write its row. Take the lock"
                            + " before that transaction's first statement, or begin a new transaction");
        }
        target.setReadOnly(false);
        isReadOnlyLifted = true;
    }

    /**
     * Commits each token once, before the work's first transaction in this database. That
     * transaction may read and roll back, and an older holder must not write after such a read.
     *
     * @param entering the fence whose work ends with this transaction, or null
     */
    private void storeTokensFirst(Fence entering) throws SQLException {
        checkFailure();
        if (hasRunStatement || wasUnwrapped || borrower != null || !openFences.isEmpty()) {
            return;
        }
        for (Fence fence : scope.fences) {
            boolean needsNone = fence == entering || fence.isShared() || fence.isInOpenTransaction();
            if (!needsNone && !fence.storedIn.contains(session.address())) {
                session.checkSupported(fence);
                orFail(() -> storeToken(fence));
            }
        }
    }

    private void storeToken(Fence fence) throws SQLException {
        liftReadOnly();
        fence.raise(session, Start.LATE, 0).close();
        target.commit();
        fence.storedIn.add(session.address());
    }

    /** Fails if the transaction reads from a snapshot that may be older than the fence. */
    void checkJoin(Fence fence) throws SQLException {
        if (hasRunStatement) {
            fence.checkJoin(session);
        }
    }

    // Ending.

    /** Lets the transaction do nothing but roll back. */
    void fail(Throwable reason) {
        failure = reason;
    }

    private void checkFailure() throws SQLException {
        if (failure instanceof FencelockException) {
            throw (FencelockException) failure;
        } else if (failure != null) {
            throw new SQLTransactionRollbackException(
                    "the work caught an exception of a nested call or of the lock's fence, so the"
                            + " transaction can't continue",
                    failure);
        }
    }

    /** A step of the fence. */
    private interface Step {
        void run() throws SQLException;
    }

    /** Runs a step. After its exception, the transaction can only roll back. */
    private void orFail(Step step) throws SQLException {
        try {
            step.run();
        } catch (Throwable error) {
            failure = error;
            throw error;
        }
    }

    void commit() throws SQLException {
        checkFailure();
        if (wasUnwrapped && openFences.isEmpty()) {
            raiseAll();
        }
        orFail(openFences::verifyAll);
        orFail(openFences::confirmRows);
        try {
            target.commit();
        } finally {
            // A commit that fails ends the transaction too, so the next statement needs a new fence.
            endTransaction();
        }
    }

    void rollback() throws SQLException {
        try {
            target.rollback();
            storeTokensAfterRollback();
        } finally {
            endTransaction();
        }
    }

    /** Commits the tokens, so that an older holder can't overwrite the other connection's work. */
    private void storeTokensAfterRollback() throws SQLException {
        try {
            for (Fence fence : openFences.reliedOn()) {
                storeToken(fence);
            }
        } catch (SQLException | FencelockException overtaken) {
            Native.LOG.log(Level.FINE, "the fence was not raised after a rollback", overtaken);
            target.rollback();
        }
    }

    Savepoint setSavepoint(DriverCall call) throws Throwable {
        // The fence comes first, or a rollback to the savepoint would undo it.
        prepareStatement();
        Savepoint savepoint = (Savepoint) call.run();
        openFences.addSavepoint(savepoint);
        return savepoint;
    }

    void releaseSavepoint(Savepoint savepoint) throws SQLException {
        orFail(() -> openFences.beforeRelease(savepoint));
        target.releaseSavepoint(savepoint);
    }

    void rollback(Savepoint savepoint) throws SQLException {
        target.rollback(savepoint);
        openFences.afterRollback(savepoint);
    }

    void close() throws SQLException {
        if (borrower != null) {
            return;
        }
        if (failure != null) {
            // Some pools would commit, or lend the open transaction to their next user.
            logErrors(target::rollback);
        }
        endTransaction();
        target.close();
    }

    private void endTransaction() {
        openFences.clear();
        hasRunStatement = false;
        failure = null;
        if (isReadOnlyLifted) {
            isReadOnlyLifted = false;
            logErrors(() -> target.setReadOnly(isReadOnly));
        }
    }

    /** Runs a step whose error can't change the outcome of the transaction any more. */
    static void logErrors(AutoCloseable step) {
        try {
            step.close();
        } catch (Exception error) {
            Native.LOG.log(Level.FINE, "after a transaction", error);
        }
    }

    void setReadOnly(boolean readOnly) throws SQLException {
        target.setReadOnly(readOnly);
        isReadOnly = readOnly;
    }

    void setAutoCommit(boolean autoCommit) throws SQLException {
        if (autoCommit && borrower != null) {
            throw borrower.autoCommitError();
        }
        boolean changes = autoCommit != target.getAutoCommit();
        if (changes && autoCommit && (failure != null || !openFences.isEmpty())) {
            // The driver would commit without the checks.
            commit();
        }
        target.setAutoCommit(autoCommit);
        if (changes) {
            hasRunStatement = false;
            isFresh = !autoCommit;
        }
        if (!autoCommit) {
            offerToNewestFence();
        }
    }

    // Statements.

    /** Runs a statement. For a change of a result's row, {@code statement} and {@code sql} are null. */
    Object execute(Statement statement, String sql, Class<?> resultType, DriverCall call) throws Throwable {
        if (!isUnderLock()) {
            checkFailure();
            hasRunStatement = true;
            return call.run();
        }
        SqlKind kind = SqlKind.of(sql);
        if (kind == SqlKind.TRANSACTION_CONTROL) {
            throw unfenced(
                    "SQL that begins or ends a transaction would bypass the fence. Call the"
                            + " connection's commit(), rollback() or setAutoCommit()");
        } else if (kind == SqlKind.SET_READ_ONLY && isReadOnly && !hasRunStatement) {
            // The fence couldn't write its row. The check below rejects other writes.
            return resultType == boolean.class ? (Object) false : (Object) 0;
        } else if (kind == SqlKind.SET_TRANSACTION || kind == SqlKind.SET_READ_ONLY) {
            if (!target.getAutoCommit()) {
                // A later commit of the tokens would discard the setting.
                storeTokensFirst(null);
            }
            return call.run();
        } else if (kind != SqlKind.QUERY) {
            checkWritable();
        }
        if (target.getAutoCommit() && !scope.fences.stream().allMatch(Fence::isShared)) {
            return executeInOwnTransaction(statement, kind, call);
        }
        prepareStatement();
        return call.run();
    }

    private void prepareStatement() throws SQLException {
        if (isUnderLock()) {
            if (!target.getAutoCommit()) {
                storeTokensFirst(null);
            }
            raiseAll(null);
        }
        hasRunStatement = true;
    }

    private void checkWritable() throws SQLException {
        for (Fence fence : scope.fences) {
            if (fence.isShared()) {
                throw new InvalidArgumentException(
                        "lock \"" + fence.lock().name() + "\": others can have it at the same time, so"
                                + " it can't protect a write. Use an exclusive lock, or @Locked(fence = false)");
            }
        }
        if (isReadOnly && !target.getAutoCommit()) {
            throw new SQLException("a read-only transaction can't write", "25006");
        }
    }

    private Object executeInOwnTransaction(Statement statement, SqlKind kind, DriverCall call)
            throws Throwable {
        int fetchSize = statement == null ? 0 : statement.getFetchSize();
        if (fetchSize != 0 && session.database().equals("postgresql")) {
            // The driver ignores the fetch size in auto-commit. The commit would close its cursor.
            statement.setFetchSize(0);
            try {
                return inOwnTransaction(kind, call);
            } finally {
                statement.setFetchSize(fetchSize);
            }
        } else if (fetchSize < 0 && kind == SqlKind.QUERY) {
            // MySQL's driver can't commit while it streams, so the query follows the fence's commit.
            inOwnTransaction(kind, () -> null);
            return call.run();
        }
        return inOwnTransaction(kind, call);
    }

    private Object inOwnTransaction(SqlKind kind, DriverCall call) throws Throwable {
        target.setAutoCommit(false);
        hasRunStatement = false;
        Object result;
        try {
            raiseAll(null);
            result = call.run();
            // One statement that has succeeded needs no verification.
            if (kind == SqlKind.SCRIPT) {
                openFences.verifyAll();
            }
            openFences.confirmRows();
            target.commit();
        } catch (Throwable error) {
            // After a failed rollback, a return to auto-commit would commit.
            logErrors(
                    () -> {
                        rollback();
                        target.setAutoCommit(true);
                    });
            throw error;
        }
        endTransaction();
        target.setAutoCommit(true);
        return result;
    }

    void prepareUnwrap() throws SQLException {
        if (isUnderLock() && target.getAutoCommit()) {
            throw unfenced("the driver's own objects would bypass the fence. Begin a transaction");
        }
        prepareStatement();
        wasUnwrapped |= isUnderLock();
    }

    private UnfencedException unfenced(String text) {
        return new UnfencedException("lock \"" + scope.fences.get(0).lock().name() + "\": " + text);
    }
}
