package dev.fencelock.jdbc;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;

/**
 * Bypasses the filters of Alibaba's Druid pool, which parse all SQL. Its {@code wall} filter rejects
 * savepoints, versioned comments and most other statements of the fence.
 *
 * <p>Other pools and wrappers see the fence's statements. They need them to route, to trace, and to
 * notice an open transaction or a broken connection.
 */
final class Druid {
    /** The class of Druid's connections, or null without Druid. */
    private static final Class<?> POOLED_CONNECTION = find("com.alibaba.druid.pool.DruidPooledConnection");

    private Druid() {}

    private static Class<?> find(String name) {
        try {
            return Class.forName(name, false, Druid.class.getClassLoader());
        } catch (ClassNotFoundException absent) {
            return null;
        }
    }

    private static boolean isFromDruid(Connection connection) {
        try {
            return POOLED_CONNECTION != null && connection.isWrapperFor(POOLED_CONNECTION);
        } catch (SQLException | UnsupportedOperationException notImplemented) {
            return false;
        }
    }

    /** Returns the driver's connection if this one is from Druid, and else the connection itself. */
    static Connection bypassFilters(Connection connection) throws SQLException {
        if (!isFromDruid(connection)) {
            return connection;
        }
        Connection pooled = (Connection) connection.unwrap(POOLED_CONNECTION);
        // Druid skips a rollback unless it has seen a statement. This one never reaches the server.
        try (Statement statement = pooled.createStatement()) {
            statement.addBatch("SELECT 1");
        }
        return pooled.unwrap(Connection.class);
    }
}
