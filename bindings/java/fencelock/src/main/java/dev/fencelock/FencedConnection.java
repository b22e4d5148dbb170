package dev.fencelock;

import dev.fencelock.Fence.Start;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.SQLTransactionRollbackException;
import java.sql.Savepoint;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.logging.Level;
import javax.sql.DataSource;

/**
 * Wraps JDBC connections, so that the fence follows the work. Outside a lock, a wrapper only passes
 * each call on. While its thread is under a {@link Fence}, these rules hold:
 *
 * <ul>
 *   <li>Each transaction raises the thread's fences before its first statement, and verifies them
 *       before its commit. That includes a read-only transaction, so a replica is rejected.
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
    /** A fence in the open transaction. */
    private static final class Entry {
        final Fence fence;

        /** The tokens at the time of the entry, because a retry gives the fence another lease. */
        final Map<String, Long> tokens;

        /** False if another connection holds the row. */
        final boolean holdsRow;

        /** Null once it's verified. */
        FencedTransaction transaction;

        Entry(Fence fence, boolean holdsRow, FencedTransaction transaction) {
            this.fence = fence;
            this.tokens = fence.lock().tokens();
            this.holdsRow = holdsRow;
            this.transaction = transaction;
        }

        boolean covers(Fence other) {
            return tokens.entrySet().containsAll(other.lock().tokens().entrySet());
        }
    }

    /** A call of the driver. */
    private interface DriverCall {
        Object run() throws Throwable;
    }

    final Connection proxy;
    private final Connection target;
    private final Fence.Session session;
    private final boolean isLazy;

    /** The scope of the last lock. It still applies if the work lends the connection to a thread. */
    private Fence.Scope scope;

    /** True if the target has a wrapper of its own, which does all the work. Null until asked. */
    private Boolean hasInnerWrapper;

    /** The cached result of {@link #address()}. */
    private String address;

    /** The fence whose body has borrowed the connection, or null. */
    private Fence borrower;

    /** True if the user has called {@code setReadOnly(true)}. */
    private boolean isReadOnly;

    /** True if work under a lock has one of the driver's own objects, which bypass the proxy. */
    private boolean wasUnwrapped;

    // The state of the open transaction.

    private final List<Entry> entries = new ArrayList<>();

    /** The number of entries at the time of each savepoint. */
    private final Map<Savepoint, Integer> savepoints = new IdentityHashMap<>();

    /** True if the transaction began by leaving auto-commit, so that it carries nothing older. */
    private boolean isFresh;

    private boolean hasRunStatement;

    /** True if the driver has been told to allow the write of the fence, despite {@link #isReadOnly}. */
    private boolean isReadOnlyLifted;

    /** True if another connection has committed under the rows of this transaction. */
    private boolean wasReliedOn;

    /** The exception after which nothing may run or commit, even if the work catches it. */
    private Throwable failure;

    private FencedConnection(Connection target, boolean isLazy) {
        this.target = target;
        this.session = new JdbcSession(target);
        this.isLazy = isLazy;
        this.proxy = (Connection) newProxy(Connection.class, new Handler(target, null));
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
        InvocationHandler handler =
                (self, method, arguments) -> {
                    if (method.getName().equals("equals")) {
                        return self == arguments[0];
                    }
                    Object result = invoke(source, method, arguments);
                    return result instanceof Connection ? wrap((Connection) result, false) : result;
                };
        return (DataSource) newProxy(DataSource.class, handler);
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
        if (Proxy.isProxyClass(connection.getClass())) {
            InvocationHandler handler = Proxy.getInvocationHandler(connection);
            if (handler instanceof Handler) {
                return ((Handler) handler).owner();
            }
        }
        return new FencedConnection(connection, isLazy);
    }

    /** Keeps a body from closing the connection or returning to auto-commit. Null ends that. */
    void lend(Fence fence) {
        borrower = fence;
    }

    // Raising.

    private void offerToNewestFence() {
        Fence.Scope current = Fence.currentScope();
        if (current != null) {
            scope = current;
            current.fences.get(current.fences.size() - 1).addCandidate(this);
        }
    }

    /** Returns true if this wrapper must apply the rules of a lock now. */
    private boolean isUnderLock() throws SQLException {
        Fence.Scope current = Fence.currentScope();
        if (current != null && current != scope) {
            scope = current;
            if (!entries.isEmpty()) {
                scope.connections.add(this);
            }
        }
        if (scope == null || scope.fences.isEmpty()) {
            return false;
        }
        if (hasInnerWrapper == null) {
            hasInnerWrapper = target.isWrapperFor(FencedConnection.class);
        }
        return !hasInnerWrapper;
    }

    /** Raises the fences in a transaction that has just begun. Only {@code newest} can restart. */
    void enter(Fence newest) throws SQLException {
        if (!isLazy && !target.isClosed() && !target.getAutoCommit() && isUnderLock()) {
            raiseAll(hasRunStatement ? null : newest, isFresh ? Start.OWN : Start.FOREIGN);
        }
    }

    /** Raises the fences now, as the next statement would. */
    void raiseAll() throws SQLException {
        if (isUnderLock()) {
            raiseAll(null, null);
        }
    }

    private void raiseAll(Fence entering, Start entryStart) throws SQLException {
        checkFailure();
        for (Fence fence : scope.fences) {
            if (fence.isShared() || hasFence(fence)) {
                continue;
            }
            if (target.getAutoCommit()) {
                throw fence.autoCommitError();
            }
            checkJoin(fence);
            try {
                if (isReadOnly && !isReadOnlyLifted && !hasRunStatement) {
                    target.setReadOnly(false);
                    isReadOnlyLifted = true;
                }
                if (holderOf(fence) != null) {
                    add(new Entry(fence, false, fence.watch(session, entries.size())));
                } else {
                    // A holder with a higher token may have rolled back, which leaves no trace.
                    fence.checkBetweenTransactions();
                    raise(fence, fence == entering ? entryStart : lateStart());
                }
            } catch (Throwable error) {
                failure = error;
                throw error;
            }
        }
    }

    /** Fails if the transaction reads from a snapshot that may be older than the fence. */
    void checkJoin(Fence fence) throws SQLException {
        if (hasRunStatement) {
            fence.checkJoin(session);
        }
    }

    private Start lateStart() {
        return hasRunStatement ? Start.JOINED : Start.LATE;
    }

    private void raise(Fence fence, Start start) throws SQLException {
        add(new Entry(fence, true, fence.raise(session, start, entries.size())));
    }

    private void add(Entry entry) {
        if (entries.isEmpty()) {
            scope.connections.add(this);
        }
        entries.add(entry);
    }

    boolean hasFence(Fence fence) {
        return entries.stream().anyMatch(entry -> entry.covers(fence));
    }

    /** Returns the other connection of the thread that holds the fence's rows here, or null. */
    private FencedConnection holderOf(Fence fence) throws SQLException {
        for (FencedConnection other : scope.connections) {
            if (other != this
                    && other.entries.stream().anyMatch(entry -> entry.holdsRow && entry.covers(fence))
                    && other.address().equals(address())) {
                return other;
            }
        }
        return null;
    }

    /** Identifies the database. Under two addresses, a database reports the wait for itself. */
    private String address() throws SQLException {
        if (address == null) {
            String url = target.getMetaData().getURL();
            // PostgreSQL's driver would run a query, which fails in an aborted transaction.
            address = session.database().equals("postgresql") ? url : url + " " + target.getCatalog();
        }
        return address;
    }

    /** Returns true if this transaction can still hold the rows, and now does so. */
    private boolean confirm(Fence fence) {
        try (FencedTransaction again = fence.raise(session, Start.JOINED, entries.size())) {
            again.verify();
            wasReliedOn = true;
            return true;
        } catch (SQLException | UnfencedException ended) {
            return false;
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

    private void verifyFrom(int depth) throws SQLException {
        try {
            for (int i = entries.size() - 1; i >= depth; i--) {
                Entry entry = entries.get(i);
                try (FencedTransaction transaction = entry.transaction) {
                    entry.transaction = null;
                    if (transaction != null) {
                        transaction.verify();
                    }
                }
            }
        } catch (Throwable error) {
            failure = error;
            throw error;
        }
    }

    /** Ensures that this thread holds all rows, here or on another connection. */
    private void confirmRows() throws SQLException {
        try {
            for (Entry entry : new ArrayList<>(entries)) {
                if (!entry.holdsRow) {
                    FencedConnection holder = holderOf(entry.fence);
                    if (holder == null || !holder.confirm(entry.fence)) {
                        raise(entry.fence, Start.JOINED);
                    }
                }
            }
        } catch (Throwable error) {
            failure = error;
            throw error;
        }
    }

    private void commit() throws SQLException {
        checkFailure();
        if (wasUnwrapped && entries.isEmpty()) {
            raiseAll();
        }
        verifyFrom(0);
        confirmRows();
        target.commit();
        endTransaction();
    }

    private void rollback() throws SQLException {
        try {
            target.rollback();
            if (wasReliedOn) {
                storeTokens();
            }
        } finally {
            endTransaction();
        }
    }

    /** Commits the tokens, so that an older holder can't overwrite the other connection's work. */
    private void storeTokens() throws SQLException {
        try {
            int depth = 0;
            for (Entry entry : entries) {
                if (entry.holdsRow && scope.fences.contains(entry.fence)) {
                    entry.fence.raise(session, Start.LATE, depth++).close();
                }
            }
            target.commit();
        } catch (SQLException | FencelockException overtaken) {
            Native.LOG.log(Level.FINE, "the fence was not raised after a rollback", overtaken);
            target.rollback();
        }
    }

    private void dropEntriesFrom(int depth) {
        while (entries.size() > depth) {
            FencedTransaction transaction = entries.remove(entries.size() - 1).transaction;
            if (transaction != null) {
                transaction.close();
            }
        }
        if (entries.isEmpty() && scope != null) {
            scope.connections.remove(this);
        }
    }

    private void endTransaction() {
        dropEntriesFrom(0);
        savepoints.clear();
        hasRunStatement = false;
        wasReliedOn = false;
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

    private void setAutoCommit(boolean autoCommit) throws SQLException {
        if (autoCommit && borrower != null) {
            throw borrower.autoCommitError();
        }
        boolean changes = autoCommit != target.getAutoCommit();
        if (changes && autoCommit && (failure != null || !entries.isEmpty())) {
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

    private Object execute(Object statement, String sql, Class<?> resultType, DriverCall call)
            throws Throwable {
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
            return call.run();
        } else if (kind != SqlKind.QUERY) {
            checkWritable();
        }
        if (target.getAutoCommit() && !scope.fences.stream().allMatch(Fence::isShared)) {
            return executeInOwnTransaction(statement, kind, call);
        }
        raiseAll(null, null);
        hasRunStatement = true;
        return call.run();
    }

    private void checkWritable() throws SQLException {
        for (Fence fence : scope.fences) {
            if (fence.isShared()) {
                throw new InvalidArgumentException(
                        "lock \"" + fence.lock().name() + "\": others can have it at the same time, so"
                                + " it can't protect a write. Use an exclusive lock, or turn the fence off");
            }
        }
        if (isReadOnly && !target.getAutoCommit()) {
            throw new SQLException("a read-only transaction can't write", "25006");
        }
    }

    private Object executeInOwnTransaction(Object statement, SqlKind kind, DriverCall call)
            throws Throwable {
        int fetchSize = kind == SqlKind.QUERY ? ((Statement) statement).getFetchSize() : 0;
        if (fetchSize != 0 && !session.database().equals("postgresql")) {
            // A commit would end the stream of rows, so the query runs after the fence's commit.
            inOwnTransaction(() -> null);
            return call.run();
        } else if (fetchSize == 0) {
            return inOwnTransaction(call);
        }
        // PostgreSQL's driver ignores the fetch size in auto-commit.
        ((Statement) statement).setFetchSize(0);
        try {
            return inOwnTransaction(call);
        } finally {
            ((Statement) statement).setFetchSize(fetchSize);
        }
    }

    private Object inOwnTransaction(DriverCall call) throws Throwable {
        target.setAutoCommit(false);
        hasRunStatement = false;
        Object result;
        try {
            raiseAll(null, null);
            result = call.run();
            // One statement that has succeeded needs no verification.
            confirmRows();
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

    private void prepareUnwrap() throws SQLException {
        if (isUnderLock()) {
            if (target.getAutoCommit()) {
                throw unfenced("the driver's own objects would bypass the fence. Begin a transaction");
            }
            raiseAll(null, null);
            wasUnwrapped = true;
        }
        hasRunStatement = true;
    }

    private UnfencedException unfenced(String text) {
        return new UnfencedException("lock \"" + scope.fences.get(0).lock().name() + "\": " + text);
    }

    // The proxies.

    private static Object newProxy(Class<?> type, InvocationHandler handler) {
        return Proxy.newProxyInstance(Fence.class.getClassLoader(), new Class<?>[] {type}, handler);
    }

    static Object invoke(Object target, Method method, Object[] arguments) throws Throwable {
        try {
            return method.invoke(target, arguments);
        } catch (InvocationTargetException error) {
            throw error.getCause();
        }
    }

    /** Handles the calls of the connection, or of an object that leads back to the connection. */
    private final class Handler implements InvocationHandler {
        private final Object object;

        /** The text of a prepared statement, or null. */
        private final String preparedSql;

        Handler(Object object, String preparedSql) {
            this.object = object;
            this.preparedSql = preparedSql;
        }

        FencedConnection owner() {
            return FencedConnection.this;
        }

        @Override
        public Object invoke(Object self, Method method, Object[] arguments) throws Throwable {
            Object first = arguments == null ? null : arguments[0];
            DriverCall call = () -> FencedConnection.invoke(object, method, arguments);
            String name = method.getName();
            Object result;
            if (name.equals("equals")) {
                return self == first;
            } else if (name.equals("isWrapperFor") && first == FencedConnection.class) {
                return true;
            } else if (name.equals("unwrap")) {
                prepareUnwrap();
                return call.run();
            } else if (object == target) {
                result = onConnection(name, first, call);
            } else if (name.startsWith("execute")) {
                String sql = first instanceof String ? (String) first : preparedSql;
                result = execute(object, sql, method.getReturnType(), call);
            } else if (name.equals("insertRow") || name.equals("updateRow") || name.equals("deleteRow")) {
                result = execute(object, null, void.class, call);
            } else {
                result = call.run();
            }
            return result == null ? null : wrapResult(method.getReturnType(), result, first);
        }

        private Object onConnection(String method, Object argument, DriverCall call) throws Throwable {
            switch (method) {
                case "commit":
                    commit();
                    return null;
                case "setAutoCommit":
                    setAutoCommit((Boolean) argument);
                    return null;
                case "setReadOnly":
                    call.run();
                    isReadOnly = (Boolean) argument;
                    return null;
                case "setCatalog":
                    address = null;
                    return call.run();
                case "setSavepoint":
                    // The fence comes first, or a rollback to the savepoint would undo it.
                    raiseAll();
                    Savepoint savepoint = (Savepoint) call.run();
                    savepoints.put(savepoint, entries.size());
                    return savepoint;
                case "releaseSavepoint":
                    // The database also releases the later savepoints of the fences.
                    verifyFrom(savepoints.getOrDefault(argument, entries.size()));
                    savepoints.remove(argument);
                    return call.run();
                case "rollback":
                    if (argument == null) {
                        rollback();
                    } else {
                        call.run();
                        dropEntriesFrom(savepoints.getOrDefault(argument, entries.size()));
                    }
                    return null;
                case "close":
                    if (borrower == null) {
                        endTransaction();
                        call.run();
                    }
                    return null;
                default:
                    return call.run();
            }
        }

        private Object wrapResult(Class<?> type, Object result, Object firstArgument) {
            if (type == Connection.class) {
                return proxy;
            } else if (Statement.class.isAssignableFrom(type)) {
                String sql = firstArgument instanceof String ? (String) firstArgument : null;
                // Hibernate casts the result of ResultSet.getStatement().
                boolean isPrepared = type == Statement.class && result instanceof PreparedStatement;
                return newProxy(isPrepared ? PreparedStatement.class : type, new Handler(result, sql));
            }
            // Code without a lock reads its rows at the driver's own speed.
            boolean isLocked = scope != null && !scope.fences.isEmpty();
            return isLocked && (type == ResultSet.class || type == DatabaseMetaData.class)
                    ? newProxy(type, new Handler(result, null))
                    : result;
        }
    }
}
