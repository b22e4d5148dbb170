package dev.fencelock;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.Savepoint;
import java.sql.Statement;
import javax.sql.DataSource;

/** Routes the calls of a connection, and of each object that leads back to it, to its wrapper. */
final class JdbcProxy implements InvocationHandler {
    /** A call of the driver. */
    interface DriverCall {
        Object run() throws Throwable;
    }

    final FencedConnection owner;
    private final Object target;

    /** The text of a prepared statement, or null. */
    private final String preparedSql;

    JdbcProxy(FencedConnection owner, Object target, String preparedSql) {
        this.owner = owner;
        this.target = target;
        this.preparedSql = preparedSql;
    }

    static <T> T create(Class<T> type, InvocationHandler handler) {
        return type.cast(Proxy.newProxyInstance(Fence.class.getClassLoader(), new Class<?>[] {type}, handler));
    }

    /** Returns a proxy that wraps each connection of the source. */
    static DataSource ofDataSource(DataSource source) {
        InvocationHandler handler =
                (self, method, arguments) -> {
                    if (method.getName().equals("equals")) {
                        return self == arguments[0];
                    } else if (asksForFence(method, arguments)) {
                        return true;
                    }
                    Object result = call(source, method, arguments);
                    return result instanceof Connection ? FencedConnection.wrap((Connection) result, false) : result;
                };
        return create(DataSource.class, handler);
    }

    /** Returns the handler of one of these proxies, and null for any other object. */
    static JdbcProxy of(Object object) {
        boolean isProxy = object != null && Proxy.isProxyClass(object.getClass());
        InvocationHandler handler = isProxy ? Proxy.getInvocationHandler(object) : null;
        return handler instanceof JdbcProxy ? (JdbcProxy) handler : null;
    }

    private static Object call(Object target, Method method, Object[] arguments) throws Throwable {
        try {
            return method.invoke(target, arguments);
        } catch (InvocationTargetException error) {
            throw error.getCause();
        }
    }

    /** Returns true for {@code isWrapperFor(FencedConnection.class)}. */
    private static boolean asksForFence(Method method, Object[] arguments) {
        return method.getName().equals("isWrapperFor") && arguments[0] == FencedConnection.class;
    }

    @Override
    public Object invoke(Object self, Method method, Object[] arguments) throws Throwable {
        Object first = arguments == null ? null : arguments[0];
        DriverCall call = () -> call(target, method, arguments);
        String name = method.getName();
        Object result;
        if (name.equals("equals")) {
            JdbcProxy other = of(first);
            return other != null && other.target == target;
        } else if (asksForFence(method, arguments)) {
            return true;
        } else if (name.equals("unwrap")) {
            owner.prepareUnwrap();
            return call.run();
        } else if (self == owner.proxy) {
            result = onConnection(name, first, call);
        } else if (name.startsWith("execute")) {
            String sql = first instanceof String ? (String) first : preparedSql;
            result = owner.execute((Statement) target, sql, method.getReturnType(), call);
        } else if (name.equals("insertRow") || name.equals("updateRow") || name.equals("deleteRow")) {
            result = owner.execute(null, null, void.class, call);
        } else {
            result = call.run();
        }
        return result == null ? null : wrapResult(method.getReturnType(), result, first);
    }

    private Object onConnection(String method, Object argument, DriverCall call) throws Throwable {
        switch (method) {
            case "commit":
                owner.commit();
                return null;
            case "rollback":
                if (argument == null) {
                    owner.rollback();
                } else {
                    owner.rollback((Savepoint) argument);
                }
                return null;
            case "setSavepoint":
                return owner.setSavepoint(call);
            case "releaseSavepoint":
                owner.releaseSavepoint((Savepoint) argument);
                return null;
            case "setAutoCommit":
                owner.setAutoCommit((Boolean) argument);
                return null;
            case "setReadOnly":
                owner.setReadOnly((Boolean) argument);
                return null;
            case "close":
                owner.close();
                return null;
            default:
                return call.run();
        }
    }

    private Object wrapResult(Class<?> type, Object result, Object firstArgument) {
        if (type == Connection.class) {
            return owner.proxy;
        } else if (Statement.class.isAssignableFrom(type)) {
            String sql = firstArgument instanceof String ? (String) firstArgument : null;
            // Hibernate casts the result of ResultSet.getStatement().
            boolean isPrepared = type == Statement.class && result instanceof PreparedStatement;
            Class<?> exposed = isPrepared ? PreparedStatement.class : type;
            return create(exposed, new JdbcProxy(owner, result, sql));
        }
        // Code without a lock reads its rows at the driver's own speed.
        return (type == ResultSet.class || type == DatabaseMetaData.class) && owner.hasLock()
                ? create(type, new JdbcProxy(owner, result, null))
                : result;
    }
}
