package dev.fencelock;

import dev.fencelock.FencedTransaction.Start;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.SQLTransactionRollbackException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import java.util.logging.Level;
import javax.sql.DataSource;

/**
 * The connection of one {@code inTransaction} call and its nested calls.
 *
 * <p>The body gets a proxy of the connection. After a commit or rollback of the body, the proxy
 * raises the fences again before the next statement.
 */
final class JdbcTransaction {
    private static final ThreadLocal<JdbcTransaction> OPEN = new ThreadLocal<>();

    private final DataSource source;

    /** The fences of the outer call and of all nested calls so far. */
    private final List<Fence> fences = new ArrayList<>();

    /** The latest transaction of each fence that was raised. */
    private final List<FencedTransaction> raised = new ArrayList<>();

    private Connection connection;
    private Connection proxy;
    private boolean hadAutoCommit;

    /** True if the body has committed or rolled back, and has run no statement since. */
    private boolean isIdle;

    /** True if the body has run a statement in the current transaction. */
    private boolean hasRunStatement;

    /** True if the body has one of the driver's own objects, whose statements bypass the proxy. */
    private boolean wasUnwrapped;

    /** The exception after which nothing may run or commit, even if the body catches it. */
    private Throwable failure;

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
        try {
            begin(fence);
            OPEN.set(this);
            // Without auto-commit, the connection may carry writes that a retry would roll back.
            add(fence, hadAutoCommit ? Start.OWN : Start.LATE);
            T result = body.run(proxy);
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
        proxy = (Connection) wrap(Connection.class, connection);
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
            raiseIfIdle();
            if (fences.stream().noneMatch(outer -> covers(outer.lock(), fence))) {
                if (hasRunStatement || wasUnwrapped) {
                    fence.checkJoin(connection);
                }
                fence.acquire();
                joins = true;
            }
        } finally {
            if (!joins) {
                fence.close();
            }
        }
        try {
            if (joins) {
                add(fence, hasRunStatement || wasUnwrapped ? Start.JOINED : Start.LATE);
            }
            return body.run(proxy);
        } catch (Throwable error) {
            failure = error;
            throw error;
        }
    }

    /** Returns true if the nested call is a re-entry: it has the same lease, or no other names. */
    private static boolean covers(RustLock outer, Fence nested) {
        return nested.namedLock == null
                ? nested.lock().lease() == outer.lease()
                : outer.tokens().keySet().containsAll(nested.namedLock.names());
    }

    private void add(Fence fence, Start start) throws SQLException {
        fences.add(fence);
        raised.add(fence.raise(connection, start, raised.size()));
    }

    private void raiseIfIdle() throws SQLException {
        checkFailure();
        if (!isIdle) {
            return;
        }
        isIdle = false;
        try {
            for (int depth = 0; depth < fences.size(); depth++) {
                raised.set(depth, fences.get(depth).raise(connection, Start.LATE, depth)).close();
            }
        } catch (Throwable error) {
            failure = error;
            throw error;
        }
    }

    private void checkFailure() throws SQLException {
        if (failure instanceof FencelockException) {
            throw (FencelockException) failure;
        } else if (failure != null) {
            throw new SQLTransactionRollbackException(
                    "lock \"" + fences.get(0).lock().name() + "\": the body caught an exception of a"
                            + " nested call or of the fence, so the transaction can't continue",
                    failure);
        }
    }

    private void commit() throws SQLException {
        checkFailure();
        if (!isIdle || wasUnwrapped) {
            try {
                for (int depth = raised.size() - 1; depth >= 0; depth--) {
                    raised.get(depth).verify();
                }
            } catch (Throwable error) {
                failure = error;
                throw error;
            }
        }
        connection.commit();
        markIdle();
    }

    private void markIdle() {
        isIdle = true;
        hasRunStatement = false;
    }

    /** Gives the connection back, and releases the locks of the nested calls. */
    private void close(boolean hasCommitted) {
        if (connection != null) {
            logErrors(
                    () -> {
                        if (!hasCommitted) {
                            connection.rollback();
                        }
                        // After a failed rollback, this would commit.
                        connection.setAutoCommit(hadAutoCommit);
                    });
            logErrors(connection::close);
        }
        raised.forEach(FencedTransaction::close);
        fences.stream().skip(1).forEach(nested -> logErrors(nested::close));
    }

    /** Runs a step whose error can't change the outcome of the transaction any more. */
    private static void logErrors(AutoCloseable step) {
        try {
            step.close();
        } catch (Exception error) {
            Native.LOG.log(Level.FINE, "after a transaction", error);
        }
    }

    private Object wrap(Class<?> type, Object target) {
        return Proxy.newProxyInstance(
                JdbcTransaction.class.getClassLoader(),
                new Class<?>[] {type},
                (self, method, arguments) ->
                        method.getName().equals("equals")
                                ? self == arguments[0]
                                : intercept(target, method, arguments));
    }

    /** Handles a call of the connection, or of an object that leads back to the connection. */
    private Object intercept(Object target, Method method, Object[] arguments) throws Throwable {
        String name = method.getName();
        if (name.equals("commit")) {
            commit();
            return null;
        } else if (name.equals("rollback") && arguments == null) {
            connection.rollback();
            markIdle();
            return null;
        } else if (name.equals("close") && target == connection) {
            return null;
        } else if (name.equals("setAutoCommit") && (Boolean) arguments[0]) {
            throw raised.get(0).autoCommitError();
        } else if (runsStatement(name)) {
            raiseIfIdle();
            hasRunStatement = true;
        }
        wasUnwrapped |= name.equals("unwrap");
        Object result;
        try {
            result = method.invoke(target, arguments);
        } catch (InvocationTargetException error) {
            throw error.getCause();
        }
        Class<?> type = method.getReturnType();
        if (type == Connection.class) {
            return proxy;
        }
        boolean leadsToConnection =
                Statement.class.isAssignableFrom(type)
                        || type == ResultSet.class
                        || type == DatabaseMetaData.class;
        return leadsToConnection && result != null ? wrap(type, result) : result;
    }

    private static boolean runsStatement(String method) {
        // An updatable result set writes with insertRow, updateRow and deleteRow.
        return method.startsWith("execute") || method.endsWith("Row") || method.equals("setSavepoint");
    }
}
