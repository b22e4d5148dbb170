package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import dev.fencelock.Fencelock;
import dev.fencelock.FencelockException;
import dev.fencelock.LockInfo;
import dev.fencelock.LockLostException;
import dev.fencelock.LockOptions;
import dev.fencelock.LockTimeoutException;
import dev.fencelock.RustLock;
import dev.fencelock.UnfencedException;
import dev.fencelock.UnsupportedException;
import dev.fencelock.jdbc.Fence;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.springframework.context.annotation.Configuration;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.DefaultTransactionStatus;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Transactions under {@link Locked} and {@link Locks}, over JDBC. */
@NeedsPostgresql
class LockedTest {
    private static final String NAME = "product/1";
    private static final String OVERTAKEN = "another holder has written the fence";

    private static final Map<String, Database> DATABASES = new HashMap<>();
    private static final Map<String, App> SHARED = new HashMap<>();

    private Database database;
    private App app;
    private Fencelock other;
    private Shop shop;

    /** Uses the application that the tests share. */
    private void start(String kind) {
        use(kind, SHARED.computeIfAbsent(kind, key -> prepare(kind).start()));
    }

    private static App prepare(String kind) {
        return new App(DATABASES.computeIfAbsent(kind, Database::new)).beans(Shop.class);
    }

    private void use(String kind, App started) {
        database = DATABASES.get(kind);
        database.reset(100);
        app = started;
        other = app.other();
        shop = app.bean(Shop.class);
    }

    @AfterEach
    void assertNoLeaks() throws Exception {
        awaitFree();
        assertTrue(TransactionSynchronizationManager.getResourceMap().isEmpty());
        assertFalse(TransactionSynchronizationManager.isSynchronizationActive());
        HikariDataSource pool = app.bean(DataSource.class).unwrap(HikariDataSource.class);
        assertEquals(0, pool.isRunning() ? pool.getHikariPoolMXBean().getActiveConnections() : 0);
        if (!SHARED.containsValue(app)) {
            app.close();
        }
    }

    @AfterAll
    static void close() {
        SHARED.values().forEach(App::close);
        DATABASES.values().forEach(Database::close);
    }

    private boolean isFree() {
        return other.inspect(NAME).state() == LockInfo.State.FREE;
    }

    /** Waits until the lock is free, because a cooldown or an async method may still have it. */
    private void awaitFree() {
        other.lock(NAME).acquire(Duration.ofSeconds(20)).close();
    }

    private static <E extends FencelockException> void fails(Class<E> kind, String says, Callable<?> work) {
        E error = assertThrows(kind, work::call);
        assertTrue(error.getMessage().contains(says), error.getMessage());
    }

    @Test
    void thePropertySetsTheTtl() throws Exception {
        use("postgresql", prepare("postgresql").set("fencelock.ttl=90s").start());
        Duration left = shop.locked(1, () -> other.inspect(NAME).ttlLeft());
        assertTrue(left.getSeconds() > 30, left.toString());
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.spring.Database#kinds")
    void theLockLastsThroughTheCommitAndItsCallbacks(String kind) throws Exception {
        use(kind, prepare(kind).beans(ObservedManager.class).start());
        List<String> events = new ArrayList<>();
        app.bean(ObservedManager.class).afterCommit = () -> events.add("commit, free: " + isFree());
        int stock = shop.locked(1, () -> {
            afterCommit(() -> events.add("callback, free: " + isFree()));
            return shop.sell();
        });
        assertEquals(100, stock);
        assertEquals(List.of("commit, free: false", "callback, free: false"), events);
        assertTrue(isFree());
    }

    private static void afterCommit(Runnable callback) {
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void afterCommit() {
                callback.run();
            }
        });
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.spring.Database#kinds")
    void noUnitIsSoldTwice(String kind) throws Exception {
        start(kind);
        Locks locks = app.bean(Locks.class);
        ExecutorService threads = Executors.newFixedThreadPool(6);
        List<Future<Integer>> sales = new ArrayList<>();
        for (int i = 0; i < 30; i++) {
            sales.add(threads.submit(() -> shop.locked(1, shop::sell)));
            sales.add(threads.submit(() -> locks.inTransaction(NAME, status -> shop.sell())));
        }
        threads.shutdown();
        List<Integer> sold = new ArrayList<>();
        for (Future<Integer> sale : sales) {
            sold.add(sale.get(60, TimeUnit.SECONDS));
        }
        assertEquals(60, sold.stream().distinct().count());
        assertEquals(40, shop.stock());
    }

    // Around and inside the transaction.

    @Test
    void anAsyncMethodLocksOnItsOwnThread() throws Exception {
        start("postgresql");
        CountDownLatch returned = new CountDownLatch(1);
        CompletableFuture<Boolean> free = shop.lockedAndAsync(1, () -> {
            returned.await();
            shop.sell();
            return isFree();
        });
        returned.countDown();
        assertFalse(free.get(20, TimeUnit.SECONDS));
        assertEquals(99, shop.stock());
        assertEquals(1, shop.fences());
        awaitFree();
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.spring.Database#kinds")
    void aNewTransactionInsideDoesNotWaitForItsOuterOne(String kind) throws Exception {
        start(kind);
        assertEquals(100, shop.locked(1, () -> shop.inNewTransaction(() -> shop.plain(1, shop::sell))));
        assertEquals(99, shop.plain(1, () -> shop.inNewTransaction(() -> shop.locked(1, shop::sell))));
        Callable<Integer> inner = () -> shop.inNewTransaction(() -> shop.locked(1, shop::sell));
        fails(UnfencedException.class, "Remove REQUIRES_NEW", () -> shop.locked(1, inner));
        assertEquals(98, shop.stock());
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.spring.Database#kinds")
    void rollingBackToASavepointKeepsOthersOut(String kind) throws Exception {
        start(kind);
        shop.locked(1, () -> {
            Callable<Object> failing = () -> {
                throw new IllegalStateException("no paper for the invoice");
            };
            assertThrows(IllegalStateException.class, () -> shop.afterSavepoint(failing));
            other.forceRelease(NAME);
            assertNewerHolderWaits();
            return shop.sell();
        });
        assertEquals(99, shop.stock());
    }

    /** Fails unless a newer holder has to wait at the row. */
    private void assertNewerHolderWaits() {
        Throwable error = Race.spawn(() -> shop.lockedSoon(1, shop::sell)).join();
        assertInstanceOf(LockTimeoutException.class, error);
        assertTrue(error.getMessage().contains("an earlier holder is still open in"), error.getMessage());
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.spring.Database#kinds")
    void aNestedCallSharesTheFenceOfItsName(String kind) throws Exception {
        start(kind);
        shop.locked(1, () -> shop.sell() + shop.locked(1, shop::sell) + shop.locked(1, shop::sell));
        shop.transactional(() -> shop.locked(1, shop::sell) + shop.locked(1, shop::sell));
        assertEquals(95, shop.stock());
    }

    // The errors.

    @Test
    void g11_withoutAWritableTransactionTheBodyDoesNotRun() {
        start("postgresql");
        fails(UnsupportedException.class, "Add @Transactional", () -> shop.fencedWithoutTransaction(1, shop::sell));
        fails(UnsupportedException.class, "Remove readOnly", () -> shop.lockedAndReadOnly(1, shop::sell));
        assertEquals(100, shop.stock());
    }

    @Test
    void g11_aCheckedExceptionKeepsItsTypeAndItsCommitIsVerified() {
        start("postgresql");
        Callable<Object> checked = () -> {
            shop.sell();
            throw new SQLException("no paper for the invoice");
        };
        assertThrows(SQLException.class, () -> shop.locked(1, checked));
        Callable<Object> ended = () -> {
            app.bean(JdbcTemplate.class).execute("ROLLBACK");
            return checked.call();
        };
        assertThrows(UnfencedException.class, () -> shop.locked(1, ended));
        assertThrows(
                UnexpectedRollbackException.class,
                () -> shop.transactional(() -> Race.errorOf(() -> shop.locked(1, ended))));
        assertEquals(99, shop.stock());
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.spring.Database#kinds")
    void aLockInAnOpenTransactionEndsWithThatTransaction(String kind) throws Exception {
        start(kind);
        shop.transactional(() -> {
            shop.locked(1, shop::sell);
            assertFalse(isFree());
            return null;
        });
        assertTrue(isFree());
        assertEquals(99, shop.stock());
        assertEquals(1, shop.fences());
    }

    @Test
    void aPlainLockInCodeEndsWithTheOpenTransaction() throws Exception {
        start("postgresql");
        shop.transactional(() -> {
            app.bean(Locks.class).run(NAME, shop::sell);
            assertFalse(isFree());
            return null;
        });
        assertTrue(isFree());
        assertEquals(99, shop.stock());
        assertEquals(0, shop.fences());
    }

    @Configuration(proxyBeanMethods = false)
    @EnableTransactionManagement(order = 0, proxyTargetClass = true)
    static class TransactionsFirst {}

    @Test
    void aTransactionThatBeginsBeforeItsLockIsFenced() throws Exception {
        use("postgresql", prepare("postgresql").beans(TransactionsFirst.class).start());
        Race race = Race.run(app, database, () -> shop.locked(1, shop::sell), () -> shop.locked(1, shop::sell));
        assertEquals("A: ok; B: ok", race.toString());
        assertEquals(1, database.sold());
    }

    @Test
    void aTestThatRollsBackMayJoin() throws Exception {
        start("postgresql");
        shop.transactional(() -> {
            TransactionAspectSupport.currentTransactionStatus().setRollbackOnly();
            assertEquals(100, shop.locked(1, shop::sell));
            return shop.locked(1, shop::sell);
        });
        assertTrue(isFree());
        assertEquals(100, shop.stock());
    }

    /** A transaction manager that pauses before it begins, and reports each commit. */
    static class ObservedManager extends DataSourceTransactionManager {
        private static final long serialVersionUID = 1L;

        transient Runnable afterCommit = () -> {};

        ObservedManager(DataSource source) {
            super(source);
        }

        @Override
        protected void doCommit(DefaultTransactionStatus status) {
            super.doCommit(status);
            afterCommit.run();
        }

        @Override
        protected void doBegin(Object transaction, TransactionDefinition definition) {
            Race.pause();
            super.doBegin(transaction, definition);
        }
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.spring.Database#kinds")
    void aHolderThatWasOvertakenBeforeItsTransactionRetries(String kind) throws Exception {
        use(kind, prepare(kind).beans(ObservedManager.class).start());
        DataSource source = database.source();
        List<Integer> bodies = new ArrayList<>();
        Race race = Race.run(
                app,
                () -> false,
                () -> shop.locked(1, () -> bodies.add(shop.sell())),
                () -> other.lock(NAME).inTransaction(source, connection -> "a newer holder"));
        assertEquals("A: ok; B: ok", race.toString());
        assertEquals(List.of(100), bodies);
        assertEquals(99, shop.stock());
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.spring.Database#kinds")
    void aHolderThatWasOvertakenBetweenTwoTransactionsWritesNothing(String kind) throws Exception {
        start(kind);
        fails(
                LockLostException.class,
                OVERTAKEN,
                () -> shop.lockedWithoutTransaction(1, () -> {
                    shop.locked(1, shop::sell);
                    database.run("UPDATE fencelock_fence SET token = token + 1");
                    return shop.locked(1, shop::sell);
                }));
        assertEquals(99, shop.stock());
    }

    /** The first transaction has committed, so it no longer locks the row. */
    @ParameterizedTest
    @MethodSource("dev.fencelock.spring.Database#kinds")
    void aTransactionAfterTheCommitHasItsOwnFence(String kind) throws Exception {
        start(kind);
        Callable<Integer> overtaken = () -> {
            database.run("UPDATE fencelock_fence SET token = token + 1");
            return shop.locked(1, shop::sell);
        };
        Callable<Integer> first = () -> {
            afterCommit(() -> fails(LockLostException.class, OVERTAKEN, overtaken));
            return shop.sell();
        };
        shop.lockedWithoutTransaction(1, () -> shop.locked(1, first));
        assertEquals(99, shop.stock());
    }

    /** The outer transaction continues, and the failed one leaves nothing behind. */
    @Test
    void aFailedFenceLeavesAnOuterReadOnlyTransactionIntact() throws Exception {
        start("postgresql");
        shop.locked(1, shop::sell);
        database.run("UPDATE fencelock_fence SET token = 9000000000000000000");
        shop.shared(2, () -> {
            fails(LockLostException.class, OVERTAKEN, () -> shop.inNewTransaction(() -> shop.locked(1, shop::sell)));
            assertTrue(TransactionSynchronizationManager.isCurrentTransactionReadOnly());
            return shop.stock();
        });
        assertEquals(99, shop.stock());
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.spring.Database#kinds")
    void anEarlierTransactionThatStaysOpenIsATimeout(String kind) throws Exception {
        start(kind);
        shop.locked(1, () -> {
            other.forceRelease(NAME);
            assertNewerHolderWaits();
            return shop.sell();
        });
        assertEquals(99, shop.stock());
    }

    @Test
    @Tag("slow")
    void theErrorForAMissingTableHasTheCreateStatement() throws Exception {
        start("mariadb");
        database.run("DROP TABLE fencelock_fence");
        try {
            fails(
                    UnsupportedException.class,
                    Fence.createTable("mariadb").replaceAll("\\s+", " "),
                    () -> shop.locked(1, shop::sell));
        } finally {
            database.run(Fence.createTable("mariadb"));
        }
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.spring.Database#kinds")
    void thePropertyCreatesAMissingTable(String kind) throws Exception {
        App prepared = prepare(kind).set("fencelock.jdbc.initialize-schema=always");
        DATABASES.get(kind).run("DROP TABLE fencelock_fence");
        use(kind, prepared.start());
        shop.locked(1, shop::sell);
        assertEquals(1, database.fences());
    }

    /** PostgreSQL rolls back at the commit if a statement has failed and the method continued. */
    @Test
    void aCommitThatWouldRollBackQuietlyThrows() throws Exception {
        start("postgresql");
        Callable<Integer> body = () -> {
            int stock = shop.sell();
            assertThrows(DataAccessException.class, shop::fail);
            return stock;
        };
        fails(UnfencedException.class, "a statement failed", () -> shop.locked(1, body));
        assertEquals(100, shop.stock());
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.spring.Database#kinds")
    void sqlThatEndsTheTransactionIsRejected(String kind) throws Exception {
        start(kind);
        Callable<Integer> body = () -> {
            shop.sell();
            app.bean(JdbcTemplate.class).execute("ROLLBACK");
            return shop.sell();
        };
        assertThrows(UnfencedException.class, () -> shop.locked(1, body));
        assertEquals(100, shop.stock());
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.spring.Database#kinds")
    void workAfterARollbackInsideTheMethodIsNotCommitted(String kind) throws Exception {
        start(kind);
        Callable<Integer> body = () -> {
            int stock = shop.stock();
            DataSourceUtils.getConnection(app.bean(DataSource.class)).rollback();
            Race.pause();
            shop.write(stock);
            return stock;
        };
        Race race = Race.run(app, database, () -> shop.locked(1, body), () -> shop.locked(1, shop::sell));
        assertInstanceOf(UnfencedException.class, race.a, race.toString());
        assertEquals(1, database.sold());
    }

    @Test
    void aTransactionUnderTwoLocksWritesBothFences() throws Exception {
        start("postgresql");
        assertEquals(100, shop.locked(1, () -> shop.locked(2, shop::sell)));
        assertEquals(2, shop.fences());
    }

    @Test
    void nothingIsThrownAfterTheCommit() throws Exception {
        start("postgresql");
        shop.locked(1, () -> {
            other.forceRelease(NAME);
            return shop.sell();
        });
        assertEquals(99, shop.stock());
    }

    @Test
    void aHeldLockMakesTheNextCallWaitAndFail() throws Exception {
        start("postgresql");
        try (RustLock held = other.lock(NAME).acquire()) {
            fails(LockTimeoutException.class, NAME, () -> shop.lockedSoon(1, shop::sell));
        }
    }

    @Test
    void readersAndSemaphoresRunTogether() throws Exception {
        start("postgresql");
        LockOptions reader = LockOptions.defaults().shared();
        int stock = shop.shared(1, () -> {
            other.lock(NAME, reader).acquire(Duration.ZERO).close();
            assertFalse(other.lock(NAME).tryLock());
            return shop.stock();
        });
        assertEquals(100, stock);
        shop.lockedByTwo(1, () -> {
            other.lock(NAME, LockOptions.defaults().limit(2))
                    .acquire(Duration.ZERO)
                    .close();
            return shop.transactional(shop::sell);
        });
        assertEquals(99, shop.stock());
    }

    @Test
    @Tag("slow")
    void aShortJobKeepsItsLockForMinHold() throws Exception {
        start("postgresql");
        shop.lockedAtLeast(1, () -> null);
        assertEquals(LockInfo.State.COOLDOWN, other.inspect(NAME).state());
        assertFalse(other.lock(NAME).tryLock());
        awaitFree();
    }
}
