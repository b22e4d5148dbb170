package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLTransactionRollbackException;
import java.time.Duration;
import java.util.List;
import java.util.UUID;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.parallel.Execution;
import org.junit.jupiter.api.parallel.ExecutionMode;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.sqlite.SQLiteDataSource;

/** Tests bodies that end their transaction, and bodies with nested calls. */
@Execution(ExecutionMode.CONCURRENT)
class TransactionBodyTest {
    private static final String DATABASES = "dev.fencelock.Support#databases";

    private final String url = "memory:" + UUID.randomUUID();
    private final Fencelock client = Fencelock.connect(url);
    private final Fencelock other = Fencelock.connect(url);
    private final NamedLock lock = client.lock("outer");
    private final NamedLock inner = client.lock("inner");
    private Shop shop;
    private DataSource source;

    private void open(String kind) throws SQLException {
        shop = new Shop(kind);
        source = shop.database;
    }

    /** Opens a shop whose transactions let a new name join. */
    private void openReadCommitted(String kind) throws SQLException {
        open(kind);
        source = Shop.dataSource(() -> {
            Connection connection = shop.database.getConnection();
            connection.setTransactionIsolation(Connection.TRANSACTION_READ_COMMITTED);
            return connection;
        });
    }

    private void run(TransactionBody.WithoutResult<Exception> body) throws Exception {
        lock.runInTransaction(source, body);
    }

    private <E extends Exception> E fails(Class<E> kind, TransactionBody.WithoutResult<Exception> body) {
        return assertThrows(kind, () -> run(body));
    }

    private boolean isFree(String name) {
        return other.inspect(name).state() == LockInfo.State.FREE;
    }

    /** Ends the lock, and lets a newer holder sell on another thread. */
    private void overtake(String name) throws Exception {
        assertTrue(other.forceRelease(name));
        Support.Threads threads = new Support.Threads();
        threads.start(() -> other.lock(name).runInTransaction(source, Shop::sell));
        threads.join(Support.HANG_TIMEOUT);
    }

    @AfterEach
    void assertNoLeaksAndClose() throws Exception {
        assertTrue(isFree("outer") && isFree("inner"));
        client.forceClose();
        other.forceClose();
        if (shop != null) {
            shop.close();
        }
    }

    @ParameterizedTest
    @MethodSource(DATABASES)
    void g11_aBodyThatIsOvertakenAfterItsOwnCommitStoresNothingMore(String kind) throws Exception {
        open(kind);
        fails(UnfencedException.class, connection -> {
            Shop.sell(connection);
            connection.commit();
            overtake("outer");
            Shop.sell(connection);
        });
        assertEquals(98, shop.stock());
    }

    @ParameterizedTest
    @MethodSource(DATABASES)
    void g11_writesAfterARollbackAreNotCommitted(String kind) throws Exception {
        open(kind);
        fails(UnfencedException.class, connection -> {
            connection.rollback();
            Shop.sell(connection);
        });
        assertEquals(100, shop.stock());
    }

    @ParameterizedTest
    @MethodSource(DATABASES)
    void g11_aBodyThatTurnsAutoCommitOnOrClosesItsConnectionFails(String kind) throws Exception {
        open(kind);
        fails(UnfencedException.class, connection -> connection.setAutoCommit(true));
        fails(UnfencedException.class, Connection::close);
    }

    // Nested calls.

    @ParameterizedTest
    @MethodSource(DATABASES)
    void g11_aNestedCallJoinsAndKeepsItsLockUntilTheOuterCommit(String kind) throws Exception {
        openReadCommitted(kind);
        run(connection -> {
            assertSame(connection, inner.inTransaction(source, joined -> joined));
            inner.runInTransaction(source, Shop::sell);
            assertFalse(isFree("inner"));
            assertTrue(other.forceRelease("inner"));
            Support.Threads threads = new Support.Threads();
            threads.start(() -> assertBlocked("inner"));
            threads.join(Support.HANG_TIMEOUT);
        });
        assertEquals(99, shop.stock());
    }

    private void assertBlocked(String name) {
        assertThrows(
                LockTimeoutException.class,
                () -> other.lock(name).runInTransaction(source, Duration.ZERO, connection -> {}));
    }

    @ParameterizedTest
    @MethodSource(DATABASES)
    void theSameNameAgainIsAReentry(String kind) throws Exception {
        open(kind);
        try (RustLock held = lock.acquire()) {
            held.runInTransaction(source, connection -> {
                Shop.sell(connection);
                lock.runInTransaction(source, Shop::sell);
                held.runInTransaction(source, Shop::sell);
            });
        }
        assertEquals(97, shop.stock());
    }

    @Test
    void g11_aStaleLeaseCannotJoinTheTransactionOfItsSuccessor() throws Exception {
        open("h2");
        // Without the permission to track keys, a lease only finds out at its next renewal that it is lost.
        LockOptions options = LockOptions.defaults().ttl(Duration.ofHours(1));
        String redis = Support.url("redis", null);
        RedisServer.command(redis, "ACL SETUSER untold on >secret ~* &* +@all -client|tracking".split(" "));
        try (Fencelock first = Fencelock.connect(redis.replace("://", "://untold:secret@"));
                Fencelock second = Fencelock.connect(redis)) {
            RustLock stale = first.lock("outer", options).acquire();
            assertTrue(second.forceRelease("outer"));
            Exception error = assertThrows(
                    InvalidArgumentException.class,
                    () -> second.lock("outer")
                            .runInTransaction(source, connection -> stale.runInTransaction(source, Shop::sell)));
            assertTrue(error.getMessage().contains("newer lease"), error.getMessage());
            assertThrows(LockLostException.class, stale::close);
        }
        assertEquals(100, shop.stock());
    }

    @Test
    void successiveLeasesOfOneNameMayJoinOneTransaction() throws Exception {
        open("h2");
        try (Fencelock local = Fencelock.connect("memory:")) {
            local.lock("cart").runInTransaction(source, connection -> {
                for (int item = 0; item < 2; item++) {
                    try (RustLock lease = local.lock("item").acquire()) {
                        lease.runInTransaction(source, Shop::sell);
                    }
                }
            });
        }
        assertEquals(98, shop.stock());
    }

    @Test
    void aNestedCallNeverWaitsForANameOfTheOuterCall() throws Exception {
        open("h2");
        NamedLock both = other.lockAll(List.of("inner", "outer"));
        run(connection -> {
            other.lock("outer").runInTransaction(source, Shop::sell);
            assertThrows(InvalidArgumentException.class, () -> both.runInTransaction(source, Shop::sell));
        });
        assertEquals(99, shop.stock());
    }

    @ParameterizedTest
    @MethodSource(DATABASES)
    void theNamesOfOneLeaseCanBeNested(String kind) throws Exception {
        open(kind);
        try (RustLock both = client.lockAll(List.of("inner", "outer")).acquire()) {
            run(connection -> inner.runInTransaction(source, Shop::sell));
        }
        assertEquals(99, shop.stock());
    }

    @Test
    void aNestedCallWhoseExceptionIsCaughtRollsEverythingBack() throws Exception {
        open("sqlite");
        TransactionBody.WithoutResult<IOException> halfDone = connection -> {
            Shop.sell(connection);
            throw new IOException("no paper for the invoice");
        };
        SQLException error = fails(
                SQLTransactionRollbackException.class,
                outer -> assertThrows(IOException.class, () -> inner.runInTransaction(source, halfDone)));
        assertEquals("no paper for the invoice", error.getCause().getMessage());
        assertEquals(100, shop.stock());
    }

    @ParameterizedTest
    @MethodSource(DATABASES)
    void g11_aNestedCallThatIsOvertakenEndsTheOuterTransaction(String kind) throws Exception {
        openReadCommitted(kind);
        inner.runInTransaction(source, connection -> {});
        Shop.run(source, "UPDATE fencelock_fence SET token = 9000000000000000000");
        fails(LockLostException.class, connection -> {
            assertThrows(LockLostException.class, () -> inner.runInTransaction(source, Shop::sell));
            Shop.sell(connection);
        });
        assertEquals(100, shop.stock());
    }

    @Test
    void theOuterBodyContinuesIfANestedLockIsTaken() throws Exception {
        open("postgresql");
        try (RustLock taken = other.acquire("inner")) {
            run(connection -> {
                Shop.sell(connection);
                assertThrows(
                        LockTimeoutException.class, () -> inner.runInTransaction(source, Duration.ZERO, Shop::sell));
            });
        }
        assertEquals(99, shop.stock());
    }

    /** The outer transaction locks the whole database, for which the inner lock's holder waits. */
    @ParameterizedTest
    @ValueSource(strings = {"DEFERRED", "IMMEDIATE"})
    void aNestedCallOnSqliteDoesNotDeadlockWithTheHolderOfItsLock(String mode) throws Exception {
        open("sqlite");
        SQLiteDataSource rivals = new SQLiteDataSource();
        rivals.setUrl(((SQLiteDataSource) source).getUrl());
        rivals.setTransactionMode(mode);
        rivals.setBusyTimeout(100);
        Support.Threads threads = new Support.Threads();
        run(connection -> {
            threads.start(() -> other.lock("inner").runInTransaction(rivals, Shop::sell));
            Support.awaitTrue(() -> !isFree("inner"));
            inner.runInTransaction(source, Support.HANG_TIMEOUT, Shop::sell);
        });
        threads.join(Support.HANG_TIMEOUT);
        assertEquals(98, shop.stock());
    }

    @Test
    void aNestedCallOnAnotherDataSourceIsRejected() throws Exception {
        open("sqlite");
        DataSource second = Shop.dataSource(source::getConnection);
        InvalidArgumentException error =
                fails(InvalidArgumentException.class, outer -> lock.runInTransaction(second, Shop::sell));
        assertTrue(error.getMessage().contains("Pass the same DataSource"), error.getMessage());
    }
}
