package dev.fencelock;

import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.Locale;
import java.util.Set;
import java.util.function.Function;
import java.util.regex.MatchResult;
import java.util.regex.Pattern;
import org.postgresql.core.BaseConnection;
import org.postgresql.core.TransactionState;

/** The table of the fences in one database, over JDBC. Its SQL comes from the core. */
final class FenceTable {
    /** The meaning of a failed statement for the lock. */
    enum ErrorKind {
        /** A newer holder has raised the fence. */
        REJECTED,
        /** An earlier holder's transaction is still open. */
        BUSY,
        /** The table is missing. */
        TABLE_MISSING,
        /** A deadlock or a failed serialization. The same transaction can succeed next time. */
        RETRYABLE,
        OTHER;

        private static final String CONSTRAINT_NAME =
                new String(Native.fenceConstraint(), StandardCharsets.UTF_8);

        static ErrorKind of(SQLException error) {
            // Connector/J gives 1205 the state 40001, so the codes come first.
            Set<Object> codes = Set.of(error.getErrorCode(), String.valueOf(error.getSQLState()));
            if (String.valueOf(error.getMessage()).contains(CONSTRAINT_NAME)) {
                return REJECTED;
            } else if (codes.contains(1205) || codes.contains("55P03")) {
                return BUSY;
            } else if (codes.contains(1146) || codes.contains("42P01")) {
                return TABLE_MISSING;
            }
            boolean retryable = codes.contains("40001") || codes.contains("40P01");
            return retryable || codes.contains(1213) || codes.contains(1020) ? RETRYABLE : OTHER;
        }
    }

    private static final Pattern PARAMETER = Pattern.compile(":(name|token)\\b");

    /** MySQL's code for a savepoint that isn't there. */
    private static final int UNKNOWN_SAVEPOINT_CODE = 1305;

    private final Connection connection;
    private final String database;

    FenceTable(Connection connection) throws SQLException {
        this.connection = connection;
        this.database = connection.getMetaData().getDatabaseProductName().toLowerCase(Locale.ROOT);
    }

    /** Returns the statement that creates the table. */
    static String create(String database) {
        return text(out -> Native.fenceTable(Arguments.utf8(database, "database"), out));
    }

    String create() {
        return create(database);
    }

    /**
     * Raises the row of a name to a token, and waits for an earlier holder. A limit of null means
     * forever.
     */
    void raise(String name, long token, Duration limit) throws SQLException {
        byte[] kind = Arguments.utf8(database, "database");
        long seconds = Arguments.seconds(limit);
        int nanos = Arguments.nanos(limit);
        String sql = text(out -> Native.fenceSql(kind, seconds, nanos, out));
        try (PreparedStatement statement = prepare(sql, name, token)) {
            statement.execute();
        }
    }

    /** Returns the highest token that the database has seen. */
    String highestToken(String name) throws SQLException {
        String sql = "SELECT token FROM fencelock_fence WHERE name = :name";
        try (PreparedStatement statement = prepare(sql, name, 0);
                ResultSet row = statement.executeQuery()) {
            return row.next() ? row.getString(1) : "none";
        }
    }

    /** Sets a savepoint, by which {@link #checkCommit} recognizes the transaction. */
    void setSavepoint() throws SQLException {
        if (isMysql()) {
            run("SAVEPOINT fencelock");
        }
    }

    /** Fails if a statement has failed and the commit would silently lose earlier writes. */
    void checkCommit() throws SQLException {
        if (isMysql()) {
            checkSavepoint();
        } else if (database.equals("postgresql") && mayHaveFailed()) {
            run("SELECT 1");
        }
    }

    /**
     * Fails if the savepoint is gone. After a deadlock, MySQL rolls back everything, and the next
     * statement begins a new transaction.
     */
    private void checkSavepoint() throws SQLException {
        try {
            run("RELEASE SAVEPOINT fencelock");
        } catch (SQLException error) {
            if (error.getErrorCode() != UNKNOWN_SAVEPOINT_CODE) {
                throw error;
            }
            LockLostException lost =
                    new LockLostException(
                            "the transaction has ended before its commit, as after a deadlock; what"
                                    + " came later was rolled back");
            lost.initCause(error);
            throw lost;
        }
    }

    private void run(String sql) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            statement.execute(sql);
        }
    }

    private boolean isMysql() {
        return database.equals("mysql") || database.equals("mariadb");
    }

    private boolean mayHaveFailed() throws SQLException {
        try {
            return !connection.isWrapperFor(BaseConnection.class)
                    || connection.unwrap(BaseConnection.class).getTransactionState()
                            == TransactionState.FAILED;
        } catch (NoClassDefFoundError otherDriver) {
            return true;
        }
    }

    /** Binds the name and the token to each of their parameters. */
    private PreparedStatement prepare(String sql, String name, long token) throws SQLException {
        PreparedStatement statement =
                connection.prepareStatement(PARAMETER.matcher(sql).replaceAll("?"));
        int index = 0;
        for (MatchResult found : PARAMETER.matcher(sql).results().toList()) {
            index++;
            if (found.group(1).equals("token")) {
                statement.setLong(index, token);
            } else if (isMysql()) {
                // As text, names that differ only in case or accents would be equal.
                statement.setBytes(index, name.getBytes(StandardCharsets.UTF_8));
            } else {
                statement.setString(index, name);
            }
        }
        return statement;
    }

    private static String text(Function<long[], byte[]> call) {
        return new String(
                Call.now((callId, out) -> call.apply(out)).details(), StandardCharsets.UTF_8);
    }
}
