package dev.fencelock.jdbc;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;

/**
 * Recognises the connections that parse SQL, and fail on the fence's statements.
 *
 * <p>Other pools and wrappers see those statements. They need them to route, to trace, and to notice
 * an open transaction or a broken connection.
 */
final class Wrappers {
    // Each class is null without its library.
    private static final Class<?> DRUID = find("com.alibaba.druid.pool.DruidPooledConnection");
    private static final Class<?> SHARDING_SPHERE =
            find("org.apache.shardingsphere.driver.jdbc.core.connection.ShardingSphereConnection");

    private Wrappers() {}

    private static Class<?> find(String name) {
        try {
            return Class.forName(name, false, Wrappers.class.getClassLoader());
        } catch (ClassNotFoundException absent) {
            return null;
        }
    }

    private static boolean wraps(Connection connection, Class<?> type) {
        try {
            return type != null && connection.isWrapperFor(type);
        } catch (SQLException | UnsupportedOperationException notImplemented) {
            return false;
        }
    }

    /**
     * Returns true for a connection of PostgreSQL's own driver, also from HikariCP. Other wrappers may
     * parse each statement, or do work of their own in {@code commit}.
     */
    static boolean isPlainPostgresql(Connection connection) throws SQLException {
        boolean isHikari = connection.getClass().getName().equals("com.zaxxer.hikari.pool.HikariProxyConnection");
        Connection direct = isHikari ? connection.unwrap(Connection.class) : connection;
        return direct.getClass().getName().equals("org.postgresql.jdbc.PgConnection");
    }

    static boolean isShardingSphere(Connection connection) {
        return wraps(connection, SHARDING_SPHERE);
    }

    /**
     * Returns the driver's connection if this one is from Alibaba's Druid, and else the connection
     * itself. Druid's {@code wall} filter rejects most statements of the fence.
     */
    static Connection bypassDruid(Connection connection) throws SQLException {
        if (!wraps(connection, DRUID)) {
            return connection;
        }
        Connection pooled = (Connection) connection.unwrap(DRUID);
        // Druid skips a rollback unless it has seen a statement. This one never reaches the server.
        try (Statement statement = pooled.createStatement()) {
            statement.addBatch("SELECT 1");
        }
        return pooled.unwrap(Connection.class);
    }
}
