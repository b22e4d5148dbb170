package dev.fencelock.jdbc;

import dev.fencelock.UnsupportedException;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Locale;

/** Runs the statements of the fence on a JDBC connection. */
final class JdbcSession implements Fence.Session {
    private final Connection connection;

    JdbcSession(Connection connection) {
        this.connection = connection;
    }

    @Override
    public String database() throws SQLException {
        DatabaseMetaData server = connection.getMetaData();
        String product = server.getDatabaseProductName().toLowerCase(Locale.ROOT);
        // MySQL's driver reports each server as MySQL.
        boolean isMariadb =
                product.equals("mysql") && server.getDatabaseProductVersion().contains("MariaDB");
        return isMariadb ? "mariadb" : product;
    }

    @Override
    public boolean isInTransaction() throws SQLException {
        return !connection.isClosed() && !connection.getAutoCommit();
    }

    @Override
    public String execute(String sql, String[] values) throws SQLException {
        if (Wrappers.isShardingSphere(connection)) {
            throw unsupported("ShardingSphere rewrites the fence's statements, and commits each shard separately");
        }
        Connection direct = Wrappers.bypassDruid(connection);
        // MySQL can't prepare a savepoint.
        if (values.length == 0) {
            try (Statement statement = direct.createStatement()) {
                return statement.execute(sql) ? firstValue(statement) : null;
            }
        }
        try (PreparedStatement statement = direct.prepareStatement(sql)) {
            for (int i = 0; i < values.length; i++) {
                statement.setString(i + 1, values[i]);
            }
            return hideTimeoutFromPool(statement).execute() ? firstValue(statement) : null;
        }
    }

    /**
     * H2 ends each wait at the row with a {@code SQLTimeoutException}. Older versions of HikariCP
     * then close the connection, and the failed rollback would replace the fence's retry.
     */
    private PreparedStatement hideTimeoutFromPool(PreparedStatement statement) throws SQLException {
        return database().equals("h2") ? statement.unwrap(PreparedStatement.class) : statement;
    }

    private static String firstValue(Statement statement) throws SQLException {
        try (ResultSet rows = statement.getResultSet()) {
            if (rows == null) {
                throw unsupported("the connection drops the result of the fence's statement");
            }
            return rows.next() ? rows.getString(1) : null;
        }
    }

    private static UnsupportedException unsupported(String reason) {
        return new UnsupportedException(
                reason + ". Use the DataSource of the database itself, or lock without a fence");
    }
}
