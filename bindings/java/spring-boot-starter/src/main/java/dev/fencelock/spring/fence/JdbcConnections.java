package dev.fencelock.spring.fence;

import dev.fencelock.UnsupportedException;
import dev.fencelock.jdbc.Fence;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import javax.sql.DataSource;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.util.ClassUtils;

/** Finds the JDBC connections of a transaction. This class needs spring-jdbc. */
final class JdbcConnections {
    private static final List<String> ROUTERS = List.of(
            AbstractRoutingDataSource.class.getName(), "com.baomidou.dynamic.datasource.DynamicRoutingDataSource");

    private JdbcConnections() {}

    static List<BoundSession> findAll(Map<Object, Object> resources, String lock, boolean allowsLazyRouting)
            throws SQLException {
        List<BoundSession> found = new ArrayList<>();
        for (Map.Entry<Object, Object> resource : resources.entrySet()) {
            if (!(resource.getValue() instanceof ConnectionHolder holder && isInTransaction(holder))) {
                continue;
            }
            if (!allowsLazyRouting && routesLazily((DataSource) resource.getKey())) {
                throw new UnsupportedException(
                        "lock \"" + lock + "\": the DataSource chooses its route at the first statement, which is"
                                + " the fence's. Choose the route before you call the method, and set"
                                + " fencelock.jdbc.allow-lazy-routing=true");
            }
            Connection connection = holder.getConnection();
            String url = String.valueOf(connection.getMetaData().getURL());
            found.add(new BoundSession(resource.getKey(), holder, url, Fence.Session.of(connection)));
        }
        return found;
    }

    /** Spring also binds the connections of other data sources, which stay in auto-commit. */
    private static boolean isInTransaction(ConnectionHolder holder) throws SQLException {
        return holder.getConnectionHandle() != null && !holder.getConnection().getAutoCommit();
    }

    /** Returns true if the fence would fix the route, so that the body's writes could reach the wrong database. */
    private static boolean routesLazily(DataSource source) throws SQLException {
        if (!wraps(source, LazyConnectionDataSourceProxy.class)) {
            return false;
        }
        DataSource target = source.unwrap(LazyConnectionDataSourceProxy.class).getTargetDataSource();
        return ROUTERS.stream()
                .filter(TransactionFence::isPresent)
                .map(router -> ClassUtils.resolveClassName(router, JdbcConnections.class.getClassLoader()))
                .anyMatch(router -> wraps(target, router));
    }

    private static boolean wraps(DataSource source, Class<?> type) {
        try {
            return source.isWrapperFor(type);
        } catch (SQLException | RuntimeException notImplemented) {
            return false;
        }
    }
}
