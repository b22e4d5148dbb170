package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.mysql.cj.jdbc.MysqlDataSource;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.parallel.Execution;
import org.junit.jupiter.api.parallel.ExecutionMode;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;

/** Tests the connections that work under a lock takes from {@link FencedConnection#wrap(DataSource)}. */
@Execution(ExecutionMode.CONCURRENT)
class FencedConnectionTest {
    private static final String DATABASES = "dev.fencelock.Support#databases";
    private static final String SERVERS = "dev.fencelock.Support#databaseServers";
    private static final String NAME = "product/1";

    private final String url = "memory:" + UUID.randomUUID();
    private final Fencelock client = Fencelock.connect(url);
    private final Fencelock other = Fencelock.connect(url);
    private final NamedLock lock = client.lock(NAME);
    private Shop shop;
    private DataSource source;

    private void open(String kind) throws SQLException {
        shop = new Shop(kind);
        source = FencedConnection.wrap(shop.database);
    }

    @AfterEach
    void assertNoLeaksAndClose() throws Exception {
        assertEquals(List.of(), Fence.ofThisThread());
        client.close();
        other.close();
        shop.close();
    }

    /** Runs a body under the lock, on a connection in auto-commit. */
    private void locked(NamedLock held, TransactionBody.WithoutResult<Exception> body) throws Exception {
        Fence.<Void, Exception>run(
                held,
                TransactionOptions.defaults(),
                fence -> {
                    try (Connection connection = source.getConnection()) {
                        body.run(connection);
                        return null;
                    }
                });
    }

    /** Ends the lock, and lets a newer holder sell on another thread. */
    private void overtake(Duration timeout, List<Exception> errors) throws Exception {
        other.forceRelease(NAME);
        Support.Threads threads = new Support.Threads();
        threads.start(
                () -> {
                    try {
                        other.lock(NAME).runInTransaction(source, timeout, Shop::sell);
                    } catch (LockTimeoutException error) {
                        errors.add(error);
                    }
                });
        threads.join(Support.HANG_TIMEOUT);
    }

    private void overtake() throws Exception {
        List<Exception> errors = new ArrayList<>();
        overtake(Support.HANG_TIMEOUT, errors);
        assertEquals(List.of(), errors);
    }

    // A second connection.

    @ParameterizedTest
    @MethodSource(DATABASES)
    void g11_anOvertakenBodyCannotWriteOnASecondConnection(String kind) throws Exception {
        open(kind);
        TransactionBody.WithoutResult<Exception> body =
                connection -> {
                    connection.commit();
                    overtake();
                    Shop.run(source, "UPDATE product SET stock = 0");
                };
        assertThrows(LockLostException.class, () -> lock.runInTransaction(source, body));
        assertEquals(99, shop.stock());
    }

    @ParameterizedTest
    @MethodSource(SERVERS)
    void aSecondConnectionReliesOnTheRowOfTheFirst(String kind) throws Exception {
        open(kind);
        List<Exception> timeouts = new ArrayList<>();
        lock.runInTransaction(
                source,
                connection -> {
                    overtake(Duration.ZERO, timeouts);
                    Shop.run(source, "UPDATE product SET stock = 7");
                });
        assertEquals(1, timeouts.size());
        assertEquals(7, shop.stock());
    }

    @Test
    void g11_aSecondConnectionWithAnotherFenceTableRaisesItsOwnRow() throws Exception {
        open("postgresql");
        Shop.run(source, "CREATE SCHEMA east; SET search_path = east; " + Fence.createTable("postgresql"));
        Shop.run(source, "INSERT INTO east.fencelock_fence VALUES ('product/1', 9000000000000000000)");
        DataSource east =
                FencedConnection.wrap(
                        Shop.lending(
                                () -> {
                                    Connection connection = shop.database.getConnection();
                                    connection.setSchema("east");
                                    return connection;
                                }));
        assertThrows(
                LockLostException.class, () -> lock.runInTransaction(source, first -> Shop.run(east, "SELECT 1")));
    }

    // Transactions that end without a commit.

    @ParameterizedTest
    @MethodSource(DATABASES)
    void g11_anOlderHolderCannotWriteAfterAReadThatWasRolledBack(String kind) throws Exception {
        open(kind);
        TransactionBody.WithoutResult<Exception> newer =
                connection -> {
                    connection.setAutoCommit(false);
                    Shop.stock(connection);
                    connection.rollback();
                };
        Support.Threads threads = new Support.Threads();
        TransactionBody.WithoutResult<Exception> older =
                connection -> {
                    other.forceRelease(NAME);
                    threads.start(() -> locked(other.lock(NAME), newer));
                    threads.join(Support.HANG_TIMEOUT);
                    Shop.sell(connection);
                };
        assertThrows(LockLostException.class, () -> locked(lock, older));
        assertEquals(100, shop.stock());
    }

    @Test
    void g11_theTransactionAfterAFailedCommitHasItsOwnFence() throws Exception {
        open("postgresql");
        Shop.run(source, "CREATE TABLE sale (id int UNIQUE DEFERRABLE INITIALLY DEFERRED)");
        TransactionBody.WithoutResult<Exception> body =
                connection -> {
                    Shop.run(connection, "INSERT INTO sale VALUES (1), (1)");
                    assertThrows(SQLException.class, connection::commit);
                    overtake();
                    Shop.sell(connection);
                };
        assertThrows(LockLostException.class, () -> lock.runInTransaction(source, body));
        assertEquals(99, shop.stock());
    }

    @Test
    void aTransactionKeepsTheIsolationLevelOfItsFirstStatement() throws Exception {
        open("postgresql");
        locked(
                lock,
                connection -> {
                    connection.setAutoCommit(false);
                    Shop.run(connection, "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE");
                    Shop.sell(connection);
                    assertEquals(Connection.TRANSACTION_SERIALIZABLE, connection.getTransactionIsolation());
                    connection.commit();
                });
        assertEquals(99, shop.stock());
    }

    // Auto-commit.

    @ParameterizedTest
    @MethodSource(DATABASES)
    void keysAndBatchesWorkInAutoCommit(String kind) throws Exception {
        open(kind);
        String key = kind.equals("sqlite") ? "integer" : kind.equals("h2") ? "int AUTO_INCREMENT" : "serial";
        Shop.run(source, "CREATE TABLE sale (id " + key + " PRIMARY KEY, units int)");
        String insert = "INSERT INTO sale (units) VALUES (1)";
        locked(
                lock,
                connection -> {
                    try (PreparedStatement keyed = connection.prepareStatement(insert, Statement.RETURN_GENERATED_KEYS);
                            Statement batch = connection.createStatement()) {
                        keyed.executeUpdate();
                        ResultSet keys = keyed.getGeneratedKeys();
                        assertTrue(keys.next());
                        assertEquals(1, keys.getInt(1));
                        batch.addBatch(insert);
                        batch.addBatch("UPDATE product SET stock = (SELECT count(*) FROM sale)");
                        assertArrayEquals(new int[] {1, 1}, batch.executeBatch());
                        assertTrue(connection.getAutoCommit());
                    }
                });
        assertEquals(2, shop.stock());
    }

    private static int countRows(Connection connection, String sql, int fetchSize) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            statement.setFetchSize(fetchSize);
            ResultSet rows = statement.executeQuery(sql);
            int count = 0;
            while (rows.next()) {
                count++;
            }
            return count;
        }
    }

    @ParameterizedTest
    @MethodSource(DATABASES)
    void aResultWithAFetchSizeHasAllItsRowsInAutoCommit(String kind) throws Exception {
        open(kind);
        Shop.run(source, "INSERT INTO product VALUES (2, 1), (3, 1), (4, 1), (5, 1)");
        locked(
                lock,
                connection -> {
                    assertEquals(5, countRows(connection, "SELECT * FROM product", 2));
                    if (kind.equals("postgresql")) {
                        assertEquals(5, countRows(connection, "UPDATE product SET stock = 1 RETURNING id", 2));
                    } else if (kind.equals("mysql")) {
                        assertEquals(5, countRows(connection, "SELECT * FROM product", Integer.MIN_VALUE));
                    }
                });
    }

    @Test
    @Tag("slow")
    void aCursorOfMysqlHasAllItsRowsInAutoCommit() throws Exception {
        open("mysql");
        ((MysqlDataSource) shop.database).setUseCursorFetch(true);
        Shop.run(source, "INSERT INTO product VALUES (2, 1), (3, 1), (4, 1), (5, 1)");
        locked(lock, connection -> assertEquals(5, countRows(connection, "SELECT * FROM product", 2)));
    }

    @Test
    void g11_aScriptCannotLeaveTheFenceInSilence() throws Exception {
        open("postgresql");
        String write = "UPDATE product SET stock = 0";
        TransactionBody.WithoutResult<Exception> overtaken =
                connection -> {
                    overtake();
                    Shop.run(connection, "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; " + write);
                };
        assertThrows(LockLostException.class, () -> locked(lock, overtaken));
        assertEquals(99, shop.stock());
        String commits = write + "; COMMIT; " + write;
        assertThrows(UnfencedException.class, () -> locked(lock, connection -> Shop.run(connection, commits)));
    }

    @Test
    void aTextIsAQueryOnlyIfAllItsStatementsRead() throws Exception {
        open("postgresql");
        assertEquals(SqlKind.QUERY, SqlKind.of("# it's\nWITH a AS (SELECT '; update') TABLE a; -- end"));
        assertEquals(SqlKind.SCRIPT, SqlKind.of("SELECT 1 /* it's */; DELETE FROM sale WHERE id = ''"));
        assertEquals(SqlKind.SCRIPT, SqlKind.of("{? = call sell()}"));
        assertEquals(SqlKind.OTHER, SqlKind.of("EXPLAIN ANALYZE DELETE FROM sale"));
        assertEquals(SqlKind.OTHER, SqlKind.of("/*!50000 DELETE FROM sale WHERE id IN */ (SELECT 1)"));
    }

    @Test
    void g11_aQueryThatWritesIsFenced() throws Exception {
        open("postgresql");
        Shop.run(source, "CREATE FUNCTION sell() RETURNS void AS 'UPDATE product SET stock = stock - 1' LANGUAGE sql");
        TransactionBody.WithoutResult<Exception> body =
                connection -> {
                    Shop.run(connection, "SELECT sell()");
                    overtake();
                    Shop.run(connection, "SELECT sell()");
                };
        assertThrows(LockLostException.class, () -> locked(lock, body));
        assertEquals(98, shop.stock());
    }

    @ParameterizedTest
    @MethodSource(DATABASES)
    void aFailedStatementLeavesAutoCommitOn(String kind) throws Exception {
        open(kind);
        locked(
                lock,
                connection -> {
                    assertThrows(SQLException.class, () -> Shop.run(connection, "INSERT INTO product VALUES (1, 1)"));
                    Shop.sell(connection);
                });
        assertEquals(99, shop.stock());
    }
}
