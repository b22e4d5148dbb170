package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import dev.fencelock.Fencelock;
import dev.fencelock.InvalidArgumentException;
import dev.fencelock.LockInfo;
import dev.fencelock.LockLostException;
import dev.fencelock.RustLock;
import dev.fencelock.UnfencedException;
import dev.fencelock.UnsupportedException;
import java.sql.Connection;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.dao.DataAccessException;
import org.springframework.http.HttpStatus;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.event.TransactionalEventListener;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.util.ReflectionUtils;
import org.springframework.web.server.ResponseStatusException;

/** Locks with several transactions: inside an open one, around two, and behind a frozen one. */
@NeedsPostgresql
class OpenTransactionsTest {
    private static final String DATABASES = "dev.fencelock.spring.Database#kinds";
    private static final Map<String, Database> SHARED_DATABASES = new HashMap<>();
    private static final Map<String, App> SHARED_APPS = new HashMap<>();

    static class Steps {
        @Locked(value = Race.NAME, fence = true)
        @Transactional(propagation = Propagation.REQUIRES_NEW)
        public <T> T inNewTransaction(Callable<T> body) throws Exception {
            return body.call();
        }

        @Locked(value = Race.NAME, fence = true)
        @Transactional(propagation = Propagation.NESTED)
        public <T> T afterSavepoint(Callable<T> body) throws Exception {
            return body.call();
        }

        @Locked(value = Race.NAME, fence = true)
        @Transactional(isolation = Isolation.REPEATABLE_READ)
        public <T> T withSnapshot(Callable<T> body) throws Exception {
            return body.call();
        }

        @Locked(Race.NAME)
        @Transactional
        public <T> T unfenced(Callable<T> body) throws Exception {
            return body.call();
        }

        @Transactional(readOnly = true)
        public <T> T readOnly(Callable<T> body) throws Exception {
            return body.call();
        }

        @TransactionalEventListener
        @Locked(value = Race.NAME, fence = true)
        @Transactional(propagation = Propagation.REQUIRES_NEW)
        public void onPaid(Paid event) {
            event.work.run();
        }

        @TransactionalEventListener
        public void afterCommit(Runnable event) {
            event.run();
        }
    }

    static class Paid {
        final Runnable work;

        Paid(Runnable work) {
            this.work = work;
        }
    }

    private Database database;
    private App app;
    private Shop shop;
    private Steps steps;

    private void start(String kind, String... settings) {
        database = SHARED_DATABASES.computeIfAbsent(kind, Database::new);
        database.reset(100);
        app = SHARED_APPS.computeIfAbsent(
                kind + Arrays.toString(settings),
                key -> new App(database)
                        .beans(Shop.class, Steps.class)
                        .set(settings)
                        .start());
        shop = app.bean(Shop.class);
        steps = app.bean(Steps.class);
    }

    private boolean isFree() {
        return app.other().inspect(Race.NAME).state() == LockInfo.State.FREE;
    }

    @AfterEach
    void assertNoLeaks() {
        assertTrue(isFree());
        assertEquals(0, app.bean(HikariDataSource.class).getHikariPoolMXBean().getActiveConnections());
    }

    @AfterAll
    static void close() {
        SHARED_APPS.values().forEach(App::close);
        SHARED_DATABASES.values().forEach(Database::close);
    }

    /** Runs work in a transaction that has read at the given level. */
    private <T> T inOpenTransaction(int level, Callable<T> work) {
        TransactionTemplate template = new TransactionTemplate(app.bean(PlatformTransactionManager.class));
        template.setIsolationLevel(level);
        return template.execute(status -> {
            shop.stock();
            try {
                return work.call();
            } catch (Exception error) {
                ReflectionUtils.rethrowRuntimeException(error);
                return null;
            }
        });
    }

    // A read and a write in two transactions.

    @ParameterizedTest
    @MethodSource(DATABASES)
    void g11_aFencedReadKeepsAnOlderHoldersWriteOut(String kind) {
        start(kind);
        assertOlderHolderCannotWriteAfter(() -> shop.locked(1, shop::stock));
    }

    /** A reads, B reads, A writes, and B writes. */
    private void assertOlderHolderCannotWriteAfter(Callable<Integer> read) {
        database.reset(1);
        CompletableFuture<Void> bHasRead = new CompletableFuture<>();
        CompletableFuture<Void> aHasEnded = new CompletableFuture<>();
        Executable b = () -> buy(read, () -> await(bHasRead, aHasEnded));
        List<CompletableFuture<Throwable>> endOfB = new ArrayList<>();
        Runnable pauseOfA = () -> {
            app.other().forceRelease(Race.NAME);
            endOfB.add(Race.spawn(b));
            CompletableFuture.anyOf(bHasRead, endOfB.get(0)).join();
        };
        Throwable errorOfA = Race.errorOf(() -> buy(read, pauseOfA));
        aHasEnded.complete(null);
        assertNull(endOfB.get(0).join());
        assertTrue(errorOfA instanceof LockLostException, String.valueOf(errorOfA));
        assertEquals(1, database.sold());
    }

    private static void await(CompletableFuture<Void> arrived, CompletableFuture<Void> awaited) {
        arrived.complete(null);
        awaited.join();
    }

    private void buy(Callable<Integer> read, Runnable pause) throws Exception {
        shop.lockedWithoutTransaction(1, () -> {
            int stock = read.call();
            pause.run();
            return shop.locked(1, () -> write(stock));
        });
    }

    private int write(int stock) {
        shop.write(stock);
        return stock;
    }

    // A new transaction under the lock.

    @ParameterizedTest
    @MethodSource(DATABASES)
    void g11_aFencedNewTransactionFailsIfTheOuterOneHasDiedAndANewerHolderHasSold(String kind) {
        start(kind);
        database.reset(1);
        Callable<Object> body = () -> {
            int stock = shop.stock();
            killOwnSession();
            app.other().forceRelease(Race.NAME);
            assertNull(Race.spawn(() -> shop.locked(1, shop::sell)).join());
            return assertThrows(UnfencedException.class, () -> steps.inNewTransaction(() -> write(stock)));
        };
        assertThrows(RuntimeException.class, () -> shop.locked(1, body));
        assertEquals(1, database.sold());
    }

    @Test
    void anApplicationsOwnExceptionKeepsItsType() {
        start("postgresql");
        Callable<Object> body = () -> {
            throw new ResponseStatusException(
                    HttpStatus.SERVICE_UNAVAILABLE, "try again", new UnfencedException("text"));
        };
        assertThrows(ResponseStatusException.class, () -> shop.locked(1, body));
    }

    /** Ends the database session of the open transaction, as an idle timeout would. */
    private void killOwnSession() {
        JdbcTemplate jdbc = app.bean(JdbcTemplate.class);
        if (database.kind.equals("postgresql")) {
            Long session = jdbc.queryForObject("SELECT pg_backend_pid()", Long.class);
            database.run("DO 'BEGIN PERFORM pg_terminate_backend(" + session + "); END'");
        } else {
            database.run("KILL " + jdbc.queryForObject("SELECT connection_id()", Long.class));
        }
    }

    @Test
    void aNewTransactionCanRecordTheFailureOfTheOuterOne() {
        start("postgresql");
        Callable<Object> body = () -> {
            DataAccessException error = assertThrows(DataAccessException.class, shop::fail);
            shop.inNewTransaction(shop::sell);
            throw error;
        };
        assertThrows(DataAccessException.class, () -> shop.locked(1, body));
        assertEquals(99, database.stock());
    }

    // A lock inside an open transaction.

    @ParameterizedTest
    @MethodSource(DATABASES)
    void g11_aMethodWithANewTransactionDoesNotJoin(String kind) {
        start(kind);
        Callable<Boolean> work = () -> steps.inNewTransaction(shop::sell) >= 0 && isFree();
        assertTrue(inOpenTransaction(Connection.TRANSACTION_REPEATABLE_READ, work));
        Checks.sellsOnce(app, database, () -> inOpenTransaction(Connection.TRANSACTION_REPEATABLE_READ, work));
    }

    @Test
    void onlyAReaderReleasesItsLockBeforeTheJoinedTransactionEnds() throws Exception {
        start("postgresql");
        assertTrue(shop.transactional(() -> shop.shared(1, () -> !isFree()) && isFree()));
        assertFalse(shop.transactional(() -> shop.lockedByTwo(1, this::isFree) || isFree()));
        assertFalse(shop.transactional(() -> shop.lockedWithoutTransaction(1, this::isFree) || isFree()));
    }

    @Test
    void aJoinedCallKeepsALockThatItsCallerReleasesBeforeTheCommit() throws Exception {
        start("postgresql");
        Callable<Boolean> work = () -> {
            try (RustLock held = app.bean(Fencelock.class).acquire(Race.NAME)) {
                shop.plain(1, shop::sell);
            }
            return isFree();
        };
        assertFalse(shop.transactional(work));
    }

    @ParameterizedTest
    @MethodSource(DATABASES)
    void g11_aFenceThatASavepointHasUndoneIsWrittenAgain(String kind) {
        start(kind);
        Callable<Integer> undone = () -> Math.negateExact(shop.locked(1, () -> Integer.MIN_VALUE));
        Callable<Integer> work = () -> {
            assertThrows(ArithmeticException.class, () -> shop.afterSavepoint(undone));
            return shop.locked(1, shop::sell);
        };
        Checks.sellsOnce(app, database, () -> inOpenTransaction(Connection.TRANSACTION_READ_COMMITTED, work));
    }

    @ParameterizedTest
    @MethodSource(DATABASES)
    void g11_aJoinedCallIsFencedAndKeepsItsLock(String kind) {
        start(kind);
        Callable<Boolean> work = () -> shop.locked(1, shop::sell) >= 0 && isFree();
        assertFalse(inOpenTransaction(Connection.TRANSACTION_READ_COMMITTED, work));
        Checks.sellsOnce(app, database, () -> inOpenTransaction(Connection.TRANSACTION_READ_COMMITTED, work));
    }

    @ParameterizedTest
    @MethodSource(DATABASES)
    void g11_aSnapshotIsRejectedWithoutContention(String kind) {
        start(kind);
        assertSnapshotIsRejected(() -> shop.locked(1, shop::sell));
        assertSnapshotIsRejected(() -> steps.afterSavepoint(shop::sell));
        assertEquals(0, database.sold());
    }

    @ParameterizedTest
    @MethodSource(DATABASES)
    void g11_aSecondNameCannotJoinTheSnapshotOfTheFirst(String kind) {
        start(kind);
        Executable nested = () -> steps.withSnapshot(() -> shop.stock() + shop.locked(2, shop::sell));
        Checks.fails(InvalidArgumentException.class, nested, "put all names on the method");
        assertEquals(0, database.sold());
    }

    @ParameterizedTest
    @Tag("slow")
    @ValueSource(strings = {"mariadb", "mysql"})
    void g11_onMySqlACallJoinsATransactionThatHasRunNoStatement(String kind) {
        start(kind);
        Checks.sellsOnce(app, database, () -> shop.transactional(() -> shop.locked(1, shop::sell)));
    }

    /** The ROLLBACK stands for a deadlock on MySQL that the body has caught. */
    @ParameterizedTest
    @MethodSource(DATABASES)
    void g11_aCallerThatCatchesAnExceptionCanOnlyCommitWithAnIntactFence(String kind) throws Exception {
        start(kind);
        Callable<Object> failing = () -> {
            shop.sell();
            throw new IllegalStateException("no paper for the invoice");
        };
        Callable<Object> ended = () -> {
            app.bean(JdbcTemplate.class).execute("ROLLBACK");
            return failing.call();
        };
        Callable<Object> caller = () -> Race.errorOf(() -> shop.fencedWithoutTransaction(1, ended));
        assertThrows(UnexpectedRollbackException.class, () -> shop.transactional(caller));
        assertEquals(0, database.sold());
        shop.transactional(() -> Race.errorOf(() -> shop.fencedWithoutTransaction(1, failing)));
        assertEquals(1, database.sold());
    }

    @ParameterizedTest
    @MethodSource(DATABASES)
    void aSavepointContainsAFailedStatementOfAJoinedCall(String kind) {
        start(kind);
        Callable<Integer> work = () -> {
            assertThrows(DataAccessException.class, () -> steps.afterSavepoint(Executors.callable(shop::fail)));
            return shop.locked(1, shop::sell);
        };
        inOpenTransaction(Connection.TRANSACTION_READ_COMMITTED, work);
        assertEquals(1, database.sold());
    }

    @Test
    void g11_aReadOnlyTransactionThatHasReadCannotBeJoined() {
        start("postgresql");
        Executable joined = () -> steps.readOnly(() -> shop.stock() + shop.locked(1, shop::stock));
        Checks.fails(UnsupportedException.class, joined, "Remove readOnly");
    }

    private void assertSnapshotIsRejected(Callable<Integer> work) {
        Executable joined = () -> inOpenTransaction(Connection.TRANSACTION_REPEATABLE_READ, work);
        Checks.fails(InvalidArgumentException.class, joined, "use READ COMMITTED");
    }

    @ParameterizedTest
    @MethodSource(DATABASES)
    void g11_aJoinedCallAfterASavepointIsFenced(String kind) {
        start(kind);
        Callable<Integer> failing = () -> Math.toIntExact(shop.sell() + (1L << 40));
        Callable<Integer> work = () -> {
            assertThrows(ArithmeticException.class, () -> shop.afterSavepoint(() -> shop.locked(2, failing)));
            return shop.afterSavepoint(() -> steps.afterSavepoint(shop::sell));
        };
        assertEquals(100, inOpenTransaction(Connection.TRANSACTION_READ_COMMITTED, work));
        assertEquals(1, database.sold());
        assertEquals(1, database.fences());
    }

    @ParameterizedTest
    @MethodSource(DATABASES)
    void g11_workAfterACommitTakesItsOwnLock(String kind) {
        start(kind);
        Callable<Object> work = () -> {
            app.context().publishEvent(new Paid(shop::sell));
            TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                @Override
                public void afterCommit() {
                    steps.onPaid(new Paid(shop::sell));
                }
            });
            return null;
        };
        inOpenTransaction(Connection.TRANSACTION_REPEATABLE_READ, work);
        assertEquals(98, database.stock());
        Checks.sellsOnce(app, database, () -> shop.transactional(work));
    }

    @Test
    void g11_aListenerCommitsItsOwnTransactionUnderTheLock() throws Exception {
        start("postgresql");
        List<Integer> stored = new ArrayList<>();
        Runnable event = () -> {
            assertNull(Race.errorOf(() -> steps.unfenced(shop::sell)));
            stored.add(database.sold());
            assertNull(Race.errorOf(() -> shop.locked(1, shop::sell)));
            stored.add(database.sold());
        };
        shop.transactional(() -> publish(event));
        assertEquals(List.of(1, 2), stored);
    }

    @Test
    void aReadersListenerIsRejectedInsteadOfWaitingForItself() throws Exception {
        start("postgresql");
        List<Throwable> errors = new ArrayList<>();
        Runnable event = () -> errors.add(Race.errorOf(() -> shop.plain(1, shop::sell)));
        shop.shared(1, () -> publish(event));
        assertTrue(errors.get(0) instanceof InvalidArgumentException, errors.toString());
    }

    private Object publish(Object event) {
        app.context().publishEvent(event);
        return null;
    }

    // Without a fence.

    @Test
    void aJoinedCallWithoutAFenceKeepsItsLockToo() {
        start("postgresql");
        Callable<Boolean> work = () -> steps.unfenced(shop::sell) >= 0 && isFree();
        assertFalse(inOpenTransaction(Connection.TRANSACTION_READ_COMMITTED, work));
        assertEquals(99, database.stock());
        assertEquals(0, database.fences());
    }

    @Test
    void withoutAFenceALockThatIsKnownToBeLostRollsBack() {
        start("postgresql");
        Callable<Integer> work = () -> {
            try (RustLock sameLease = app.bean(Fencelock.class).acquire(Race.NAME)) {
                shop.sell();
                app.other().forceRelease(Race.NAME);
                sameLease.renew();
            } catch (LockLostException noticed) {
                // The method ignores the loss.
            }
            return 0;
        };
        assertThrows(LockLostException.class, () -> steps.unfenced(work));
        Callable<Integer> lostAfterTheCall = () -> steps.unfenced(shop::sell) + work.call();
        assertThrows(LockLostException.class, () -> shop.transactional(lostAfterTheCall));
        assertEquals(0, database.sold());
    }

    // A frozen holder.

    @Test
    @Tag("slow")
    void buyersThatWaitAtRowsLeaveConnectionsForOtherWork() throws Exception {
        start("postgresql", "spring.datasource.hikari.maximum-pool-size=2");
        shop.locked(1, () -> null);
        shop.locked(2, () -> null);
        List<CompletableFuture<Throwable>> buyers = new ArrayList<>();
        try (Connection frozen = database.source().getConnection()) {
            frozen.setAutoCommit(false);
            frozen.createStatement().execute("SELECT * FROM fencelock_fence FOR UPDATE");
            buyers.add(Race.spawn(() -> shop.locked(1, () -> null)));
            buyers.add(Race.spawn(() -> shop.locked(2, () -> null)));
            String waiters = "SELECT count(*) FROM pg_stat_activity"
                    + " WHERE datname = current_database() AND wait_event_type = 'Lock'";
            Race.await("two buyers at their rows", () -> database.number(waiters) == 2);
            assertEquals(100, shop.stock());
            assertFalse(buyers.stream().anyMatch(CompletableFuture::isDone));
        }
        buyers.forEach(buyer -> assertNull(buyer.join()));
    }

    @ParameterizedTest
    @Tag("slow")
    @MethodSource(DATABASES)
    void thePropertyEvictsAFrozenHolder(String kind) {
        start(kind, "fencelock.evict-stale=true");
        database.reset(1);
        Race race = Race.run(app, () -> false, () -> shop.locked(1, shop::sell), () -> shop.locked(1, shop::sell));
        assertNotNull(race.a, race.toString());
        assertNull(race.b, race.toString());
        assertEquals(1, database.sold());
    }
}
