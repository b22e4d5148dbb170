package dev.fencelock;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Locale;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/** Runs the statements of the fence on a JDBC connection. */
final class JdbcSession implements Fence.Session {
    /** Identifies the server, the database and the table that the search path leads to. */
    private static final String POSTGRESQL_TABLE =
            "SELECT concat_ws(' ', extract(epoch FROM pg_postmaster_start_time()), pg_is_in_recovery(),"
                    + " current_database(), CAST(to_regclass('fencelock_fence') AS oid))";

    /** The databases that the core has accepted so far. */
    private static final Set<String> SUPPORTED = ConcurrentHashMap.newKeySet();

    private final Connection connection;

    JdbcSession(Connection connection) {
        this.connection = connection;
    }

    @Override
    public String database() throws SQLException {
        return connection.getMetaData().getDatabaseProductName().toLowerCase(Locale.ROOT);
    }

    /** Fails if fencelock has no fence for this database. */
    void checkSupported(Fence fence) throws SQLException {
        String database = database();
        if (SUPPORTED.contains(database)) {
            return;
        }
        try {
            Fence.createTable(database);
            SUPPORTED.add(database);
        } catch (UnsupportedException unknown) {
            throw new UnsupportedException(
                    "lock \"" + fence.lock().name() + "\": " + unknown.getMessage() + ". Lock without a"
                            + " fence, with acquire() or @Locked(fence = false)");
        }
    }

    /** Returns the URL and the current database. It runs no query on PostgreSQL. */
    String address() throws SQLException {
        String url = connection.getMetaData().getURL();
        return database().equals("postgresql") ? url : url + " " + connection.getCatalog();
    }

    /**
     * Returns true if both connections certainly use the same fence table. After a wrong "false",
     * the core reports that the lease waits for itself.
     */
    boolean hasSameTable(JdbcSession other) throws SQLException {
        String identity = tableIdentity();
        try {
            return identity.equals(other.tableIdentity());
        } catch (SQLException ended) {
            return false;
        }
    }

    private String tableIdentity() throws SQLException {
        return database().equals("postgresql") ? execute(POSTGRESQL_TABLE, new String[0]) : address();
    }

    /** Does the same as {@link Connection#isWrapperFor}, which not every wrapper implements. */
    static boolean isWrapperFor(Connection connection, Class<?> type) {
        try {
            return connection.isWrapperFor(type);
        } catch (SQLException | UnsupportedOperationException unknown) {
            return false;
        }
    }

    @Override
    public String execute(String sql, String[] values) throws SQLException {
        Connection direct = Druid.bypassFilters(connection);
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
            return rows.next() ? rows.getString(1) : null;
        }
    }
}
