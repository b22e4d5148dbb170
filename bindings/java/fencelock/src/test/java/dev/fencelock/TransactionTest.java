package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.fencelock.jdbc.Fence;
import java.io.IOException;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.UUID;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicInteger;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.sqlite.SQLiteDataSource;

/** Tests that locks exclude each other until the commit, over JDBC. */
class TransactionTest {
    private static final Duration SHORT_TIME = Duration.ofMillis(300);

    private final String url = "memory:" + UUID.randomUUID();
    private final Fencelock client = Fencelock.connect(url);
    private final Fencelock other = Fencelock.connect(url);
    private final NamedLock lock = client.lock("product/1");
    private Shop shop;

    private DataSource open(String kind) throws SQLException {
        shop = new Shop(kind);
        return shop.database;
    }

    @AfterEach
    void assertNoLeaksAndClose() throws Exception {
        Support.awaitFree(other, "product/1");
        client.forceClose();
        other.forceClose();
        if (shop != null) {
            shop.close();
        }
    }

    /** Ends the lock, and lets a newer holder sell on another thread. */
    private void overtake(DataSource source) {
        assertTrue(other.forceRelease("product/1"));
        Support.Threads threads = new Support.Threads();
        threads.start(() -> other.lock("product/1").runInTransaction(source, Shop::sell));
        join(threads);
    }

    /** Returns a data source that does some work before it returns a connection. */
    private static DataSource before(DataSource source, Support.ThrowingRunnable work) {
        return Shop.dataSource(() -> {
            work.run();
            return source.getConnection();
        });
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#databases")
    void theLockIsHeldUntilAfterTheCommit(String kind) throws Exception {
        int left = lock.inTransaction(open(kind), connection -> {
            Shop.sell(connection);
            assertTrue(other.lock("product/1").tryAcquire().isEmpty());
            return Shop.stock(connection);
        });
        assertEquals(99, left);
        assertEquals(LockInfo.State.FREE, other.inspect("product/1").state());
        assertEquals(99, shop.stock());
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#databases")
    void aBodyThatThrowsWritesNothing(String kind) throws Exception {
        DataSource source = open(kind);
        IOException error = assertThrows(
                IOException.class,
                () -> lock.runInTransaction(source, connection -> {
                    Shop.sell(connection);
                    throw new IOException("no paper for the invoice");
                }));
        assertEquals("no paper for the invoice", error.getMessage());
        assertEquals(100, shop.stock());
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#databases")
    void oneLockCoversSeveralTransactions(String kind) throws Exception {
        DataSource source = open(kind);
        try (RustLock held = lock.acquire()) {
            int stock = held.inTransaction(source, Shop::stock);
            held.runInTransaction(source, Shop::sell);
            assertEquals(stock - 1, shop.stock());
        }
    }

    @Test
    void aThreadThatWaitsTakesNoConnection() throws Exception {
        DataSource source = open("postgresql");
        AtomicInteger lent = new AtomicInteger();
        Support.Threads threads = new Support.Threads();
        try (RustLock held = other.lock("product/1").acquire()) {
            DataSource counting = before(source, lent::incrementAndGet);
            threads.start(() -> lock.runInTransaction(counting, Shop::sell));
            Support.awaitQueued(other, "product/1", 1);
            assertEquals(0, lent.get());
        }
        threads.join(Support.HANG_TIMEOUT);
        assertEquals(1, lent.get());
    }

    // The errors.

    @Test
    void aSharedLockIsRejected() {
        NamedLock reader = client.lock("product/1", LockOptions.defaults().shared());
        InvalidArgumentException error =
                assertThrows(InvalidArgumentException.class, () -> reader.inTransaction(null, c -> 1));
        assertTrue(error.getMessage().contains("needs an exclusive lock"), error.getMessage());
    }

    private static Connection ignoringSetAutoCommit(Connection connection) {
        InvocationHandler handler = (self, method, arguments) ->
                method.getName().equals("setAutoCommit") ? null : method.invoke(connection, arguments);
        return (Connection)
                Proxy.newProxyInstance(Shop.class.getClassLoader(), new Class<?>[] {Connection.class}, handler);
    }

    @Test
    void aConnectionThatCommitsEachStatementIsRejected() throws Exception {
        DataSource source = open("postgresql");
        DataSource stubborn = Shop.dataSource(() -> ignoringSetAutoCommit(source.getConnection()));
        InvalidArgumentException error =
                assertThrows(InvalidArgumentException.class, () -> lock.runInTransaction(stubborn, Shop::sell));
        assertTrue(error.getMessage().contains("Turn autocommit off"), error.getMessage());
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#databases")
    void aHolderThatWasOvertakenBetweenTwoTransactionsWritesNothing(String kind) throws Exception {
        DataSource source = open(kind);
        try (RustLock held = lock.acquire()) {
            held.runInTransaction(source, Shop::sell);
            // This simulates a newer holder, which the current one has not noticed yet.
            Shop.run(source, "UPDATE fencelock_fence SET token = token + 1");
            LockLostException error =
                    assertThrows(LockLostException.class, () -> held.runInTransaction(source, Shop::sell));
            assertTrue(error.getMessage().contains("another holder has written the fence"));
            assertInstanceOf(SQLException.class, error.getCause());
        }
        assertEquals(99, shop.stock());
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#databases")
    void aTableWithoutItsCheckRejectsAnOvertakenHolder(String kind) throws Exception {
        DataSource source = open(kind);
        Shop.run(source, "DROP TABLE fencelock_fence");
        Shop.run(source, Fence.createTable(kind).replaceAll(",\\s+CONSTRAINT .*", ""));
        try (RustLock held = lock.acquire()) {
            held.runInTransaction(source, Shop::sell);
            Shop.run(source, "UPDATE fencelock_fence SET token = token + 1");
            assertThrows(LockLostException.class, () -> held.runInTransaction(source, Shop::sell));
        }
        assertEquals(99, shop.stock());
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#databases")
    void aHolderThatWasOvertakenBeforeItsFirstStatementRetries(String kind) throws Exception {
        DataSource source = open(kind);
        AtomicInteger attempts = new AtomicInteger();
        DataSource late = before(source, () -> {
            if (attempts.incrementAndGet() == 1) {
                overtake(source);
            }
        });
        AtomicInteger bodies = new AtomicInteger();
        int read = lock.inTransaction(late, connection -> {
            bodies.incrementAndGet();
            int stock = Shop.stock(connection);
            Shop.sell(connection);
            return stock;
        });
        assertEquals(99, read);
        assertEquals(98, shop.stock());
        assertEquals(2, attempts.get());
        assertEquals(1, bodies.get());
    }

    /** If a newer holder was faster once, this is no conflict, even with a short time limit. */
    @Test
    void anOvertakenHolderRetriesOnceEvenWithAZeroTimeout() throws Exception {
        DataSource source = open("postgresql");
        AtomicInteger attempts = new AtomicInteger();
        DataSource late = before(source, () -> {
            if (attempts.incrementAndGet() == 1) {
                overtake(source);
                Support.awaitFree(other, "product/1");
            }
        });
        lock.runInTransaction(late, Duration.ZERO, Shop::sell);
        assertEquals(98, shop.stock());
        assertEquals(2, attempts.get());
    }

    /** Another attempt would get the same lease, so it can't show a conflict in the database. */
    @Test
    void aThreadThatHadTheLockBeforeLosesItAtTheFence() throws Exception {
        DataSource source = open("postgresql");
        try (RustLock held = lock.acquire()) {
            held.runInTransaction(source, Shop::sell);
            Shop.run(source, "UPDATE fencelock_fence SET token = token + 1");
            assertThrows(LockLostException.class, () -> lock.runInTransaction(source, SHORT_TIME, Shop::sell));
        }
        assertEquals(99, shop.stock());
    }

    /** REPEATABLE READ fails if an earlier holder commits while this one waits at the row. */
    @Test
    void aSerializationFailureBeforeTheBodyIsRetried() throws Exception {
        DataSource source = open("postgresql");
        Shop.run(
                source,
                "ALTER ROLE shop IN DATABASE " + database(source)
                        + " SET default_transaction_isolation = 'repeatable read'");
        CountDownLatch commit = new CountDownLatch(1);
        Support.Threads threads = new Support.Threads();
        lock.runInTransaction(source, connection -> {});
        try (Connection earlier = source.getConnection()) {
            earlier.setAutoCommit(false);
            Shop.run(earlier, "UPDATE fencelock_fence SET token = token");
            Shop.sell(earlier);
            threads.start(() -> {
                int stock = lock.inTransaction(source, Shop::stock);
                assertEquals(99, stock);
            });
            threads.start(() -> {
                commit.await();
                earlier.commit();
            });
            Support.awaitTrue(() -> waiting(source) == 1);
            commit.countDown();
            threads.join(Support.HANG_TIMEOUT);
        }
    }

    private static String database(DataSource source) throws SQLException {
        try (Connection connection = source.getConnection()) {
            return connection.getCatalog();
        }
    }

    private static int waiting(DataSource source) throws SQLException {
        String sql = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'"
                + " AND datname = current_database()";
        try (Connection connection = source.getConnection();
                var row = connection.createStatement().executeQuery(sql)) {
            row.next();
            return row.getInt(1);
        }
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#databases")
    void anEarlierTransactionThatStaysOpenIsATimeout(String kind) throws Exception {
        DataSource source = open(kind);
        lock.runInTransaction(source, connection -> {
            other.forceRelease("product/1");
            Support.Threads threads = new Support.Threads();
            threads.start(() -> assertTimesOut(source));
            join(threads);
        });
    }

    @Test
    @Tag("slow")
    void aShorterLockTimeoutInTheDatabaseIsRetried() throws Exception {
        DataSource source = open("postgresql");
        Shop.run(source, "ALTER ROLE shop IN DATABASE " + database(source) + " SET lock_timeout = 50");
        Support.Threads threads = new Support.Threads();
        lock.runInTransaction(source, connection -> {
            other.forceRelease("product/1");
            threads.start(() -> other.lock("product/1").runInTransaction(source, Shop::sell));
            Support.awaitTrue(() -> waiting(source) == 1);
            Thread.sleep(SHORT_TIME.toMillis());
        });
        threads.join(Support.HANG_TIMEOUT);
        assertEquals(99, shop.stock());
    }

    private void assertTimesOut(DataSource source) {
        LockTimeoutException error = assertThrows(
                LockTimeoutException.class,
                () -> other.lock("product/1").runInTransaction(source, SHORT_TIME, Shop::sell));
        assertTrue(error.getMessage().contains("is still open in"), error.getMessage());
        NamedLock limited = other.lock("product/1", LockOptions.defaults().timeout(SHORT_TIME));
        assertThrows(LockTimeoutException.class, () -> limited.runInTransaction(source, Shop::sell));
    }

    private static void join(Support.Threads threads) {
        try {
            threads.join(Support.HANG_TIMEOUT);
        } catch (Exception e) {
            throw new AssertionError(e);
        }
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#databases")
    void aDatabaseThatHasSeenHigherTokensIsAConflict(String kind) throws Exception {
        DataSource source = open(kind);
        lock.runInTransaction(source, connection -> {});
        Support.awaitFree(other, "product/1");
        Shop.run(source, "UPDATE fencelock_fence SET token = 9000000000000000000");
        ConflictException error =
                assertThrows(ConflictException.class, () -> lock.runInTransaction(source, SHORT_TIME, Shop::sell));
        assertTrue(error.getMessage().contains("seen the token 9000000000000000000"));
        assertEquals(100, shop.stock());
    }

    /**
     * After a failover, the clock of the new server may be late, and its tokens are then too low.
     */
    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#databases")
    void tokensThatLagBrieflyAreRetried(String kind) throws Exception {
        DataSource source = open(kind);
        lock.runInTransaction(source, connection -> {});
        Shop.run(source, "UPDATE fencelock_fence SET token = token + 300000");
        lock.runInTransaction(source, Support.HANG_TIMEOUT, Shop::sell);
        assertEquals(99, shop.stock());
    }

    @Test
    void aFailedSerializationInTheBodyIsTheCallersError() throws Exception {
        DataSource source = open("postgresql");
        AtomicInteger bodies = new AtomicInteger();
        SQLException error = assertThrows(
                SQLException.class,
                () -> lock.runInTransaction(source, connection -> {
                    bodies.incrementAndGet();
                    throw new SQLException("could not serialize", "40001");
                }));
        assertEquals("40001", error.getSQLState());
        assertEquals(1, bodies.get());
    }

    @Test
    void aConnectionThatBreaksAtTheCommitIsTheDriversError() throws Exception {
        DataSource source = open("postgresql");
        assertThrows(
                SQLException.class,
                () -> lock.runInTransaction(source, connection -> {
                    Shop.sell(connection);
                    Shop.run(
                            source,
                            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity"
                                    + " WHERE datname = current_database()"
                                    + " AND pid <> pg_backend_pid()");
                }));
        assertEquals(100, shop.stock());
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#databases")
    void theErrorForAMissingTableHasTheCreateStatement(String kind) throws Exception {
        DataSource source = open(kind);
        Shop.run(source, "DROP TABLE fencelock_fence");
        UnsupportedException error =
                assertThrows(UnsupportedException.class, () -> lock.runInTransaction(source, Shop::sell));
        String create = Fence.createTable(kind).replaceAll("\\s+", " ");
        assertTrue(error.getMessage().endsWith(create), error.getMessage());
    }

    /** PostgreSQL rolls back at the commit if a statement has failed and the body continued. */
    @Test
    void aCommitThatWouldRollBackQuietlyThrows() throws Exception {
        DataSource source = open("postgresql");
        UnfencedException error = assertThrows(
                UnfencedException.class,
                () -> lock.runInTransaction(source, connection -> {
                    Shop.sell(connection);
                    String twice = "INSERT INTO product VALUES (1, 1)";
                    assertThrows(SQLException.class, () -> Shop.run(connection, twice));
                }));
        assertTrue(error.getMessage().contains("a statement failed"), error.getMessage());
        assertEquals(100, shop.stock());
    }

    /**
     * After a deadlock, InnoDB has rolled back everything. The next statement then begins a
     * transaction without the fence.
     */
    @Test
    @Tag("slow")
    void writesAfterADeadlockAreNotCommitted() throws Exception {
        DataSource source = open("mariadb");
        Shop.run(source, "INSERT INTO product VALUES (2, 100)");
        Support.Threads threads = new Support.Threads();
        try (Connection rival = source.getConnection()) {
            rival.setAutoCommit(false);
            // InnoDB rolls back the transaction with fewer writes.
            Shop.run(rival, "INSERT INTO product SELECT seq, 0 FROM seq_10_to_99");
            Shop.run(rival, "UPDATE product SET stock = 0 WHERE id = 1");
            String second = "UPDATE product SET stock = 0 WHERE id = 2";
            TransactionBody.WithoutResult<Exception> body = connection -> {
                Shop.run(connection, second);
                threads.start(() -> Shop.run(rival, second));
                assertThrows(SQLException.class, () -> Shop.sell(connection));
                threads.join(Support.HANG_TIMEOUT);
                rival.rollback();
                Shop.sell(connection);
            };
            UnfencedException error = assertThrows(UnfencedException.class, () -> lock.runInTransaction(source, body));
            assertTrue(error.getMessage().contains("ended the fenced transaction"), error.getMessage());
        }
        assertEquals(100, shop.stock());
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#databases")
    void nothingIsThrownAfterTheCommit(String kind) throws Exception {
        lock.runInTransaction(open(kind), connection -> {
            Shop.sell(connection);
            other.forceRelease("product/1");
            client.close();
        });
        assertEquals(99, shop.stock());
    }

    @Test
    @Tag("slow")
    void aFrozenLockServerCausesNoErrorAfterTheCommit() throws Exception {
        DataSource source = open("postgresql");
        try (RedisServer server = new RedisServer();
                Fencelock redis = Fencelock.connect(server.url + "?fl.request_timeout_ms=1000")) {
            long start = System.nanoTime();
            redis.lock("product/1").runInTransaction(source, connection -> {
                Shop.sell(connection);
                server.freeze();
            });
            Support.assertWithin(Duration.ofSeconds(5), Support.since(start));
            server.thaw();
        }
        assertEquals(99, shop.stock());
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#databaseServers")
    void evictStaleEndsTheTransactionOfAFrozenHolder(String kind) throws Exception {
        DataSource source = open(kind);
        TransactionOptions evicting = TransactionOptions.defaults().evictStale(true);
        TransactionBody.WithoutResult<Exception> frozen = connection -> {
            Shop.sell(connection);
            other.forceRelease("product/1");
            Support.Threads threads = new Support.Threads();
            threads.start(() -> other.lock("product/1").runInTransaction(source, evicting, Shop::sell));
            threads.join(Support.HANG_TIMEOUT);
        };
        assertThrows(SQLException.class, () -> lock.runInTransaction(source, frozen));
        assertEquals(99, shop.stock());
    }

    @Test
    void anInterruptEndsTheWaitAtTheFence() throws Exception {
        DataSource source = open("sqlite");
        DataSource interrupting = before(source, () -> Thread.currentThread().interrupt());
        try (Connection writer = source.getConnection()) {
            Shop.run(writer, "BEGIN IMMEDIATE");
            assertThrows(CancelledException.class, () -> lock.runInTransaction(interrupting, Shop::sell));
            assertTrue(Thread.interrupted());
        }
    }

    @Test
    void aBeginThatWaitsForAnotherWriterIsATimeout() throws Exception {
        SQLiteDataSource source = (SQLiteDataSource) open("sqlite");
        source.setTransactionMode("IMMEDIATE");
        source.setBusyTimeout(20);
        try (Connection writer = source.getConnection()) {
            Shop.run(writer, "BEGIN IMMEDIATE");
            assertThrows(LockTimeoutException.class, () -> lock.runInTransaction(source, SHORT_TIME, Shop::sell));
        }
        lock.runInTransaction(source, Shop::sell);
        assertEquals(99, shop.stock());
    }

    @Test
    void theErrorForAnUnknownDatabaseNamesIt() {
        UnsupportedException error = assertThrows(UnsupportedException.class, () -> Fence.createTable("oracle"));
        assertTrue(error.getMessage().contains("oracle"), error.getMessage());
    }
}
