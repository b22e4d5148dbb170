package dev.fencelock;

import java.sql.Connection;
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
        return connection.getMetaData().getDatabaseProductName().toLowerCase(Locale.ROOT);
    }

    @Override
    public String execute(String sql, String[] values) throws SQLException {
        // MySQL can't prepare a savepoint.
        if (values.length == 0) {
            try (Statement statement = connection.createStatement()) {
                return statement.execute(sql) ? firstValue(statement) : null;
            }
        }
        try (PreparedStatement statement = connection.prepareStatement(sql)) {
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
            return rows.next() ? rows.getString(1) : null;
        }
    }
}
