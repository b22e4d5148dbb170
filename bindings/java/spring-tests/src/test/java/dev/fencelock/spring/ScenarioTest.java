package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;

import dev.fencelock.FencelockException;
import dev.fencelock.LockInfo;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.atomic.AtomicInteger;
import org.aopalliance.intercept.MethodInterceptor;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.Arguments;
import org.junit.jupiter.params.provider.MethodSource;
import org.springframework.aop.framework.Advised;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.interceptor.TransactionInterceptor;

/** Runs the seven scenarios on each library and database. A and B want the last unit. */
class ScenarioTest {
    private static final String SOLD_ONCE = "sold once";
    private static final List<String> SQL_DATABASES = List.of("postgresql", "pgbouncer", "mariadb", "mysql", "h2");
    private static final List<String> SCENARIOS = Arrays.asList(
            "Overtaken before the fence",
            "Paused after the read",
            "Commit inside",
            "Caught failure inside",
            "Open transaction",
            "Two names",
            "Frozen holder");

    /** A running application with the bean {@link Buyer}, and its library for the database. */
    interface Target extends AutoCloseable {
        App app();

        // These five run in a buyer's transaction.

        int read();

        /** Reads the objects from before the lock again, which the fence leaves to the application. */
        default void refresh() {}

        /** Stores the stock, records a sale, and sends both to the database. */
        void sell(int stockLeft);

        /** Runs a statement that the database rejects. */
        void fail();

        /** Commits without telling Spring's transaction manager. */
        void commit();

        // The others use a connection that the application doesn't know.

        /** Leaves one unit, no sales and no fences. */
        void reset();

        int stock();

        int sold();

        /** Returns whether a buyer waits for another buyer's transaction. */
        boolean hasWaiter();

        @Override
        void close();
    }

    static class Buyer {
        @Locked(value = "product/#{#id}", fence = true)
        @Transactional
        public boolean locked(long id, Callable<Boolean> body) throws Exception {
            return body.call();
        }

        @Locked(value = "product/#{#ids}", fence = true)
        @Transactional
        public boolean lockedAll(List<Long> ids, Callable<Boolean> body) throws Exception {
            return body.call();
        }

        @Locked(value = "product/#{#id}", timeout = "1s", fence = true)
        @Transactional
        public boolean lockedWithinASecond(long id, Callable<Boolean> body) throws Exception {
            return body.call();
        }

        @Transactional
        public boolean transactional(Callable<Boolean> body) throws Exception {
            return body.call();
        }
    }

    // The cells of one target and database follow each other, and share the application.
    private static String targetName;
    private static Target target;

    /** The number of sales that were reported to a buyer. */
    private final AtomicInteger sales = new AtomicInteger();

    private Buyer buyer;

    private static Target open(String library, String kind) {
        return switch (library) {
            case "JdbcTemplate" -> new SqlTarget.Jdbc().start(kind);
            case "JPA" -> new SqlTarget.Jpa().start(kind);
            case "MyBatis" -> new SqlTarget.MyBatis().start(kind);
            case "MongoTemplate" -> new MongoTarget();
            default -> fail("unknown target: " + library);
        };
    }

    static List<Arguments> cells() {
        List<Arguments> cells = new ArrayList<>();
        for (String library : List.of("JdbcTemplate", "JPA", "MyBatis", "MongoTemplate")) {
            for (String kind : library.equals("MongoTemplate") ? List.of("mongodb") : SQL_DATABASES) {
                if (!Database.QUICK || kind.equals("postgresql")) {
                    SCENARIOS.forEach(scenario -> cells.add(Arguments.of(library, kind, scenario)));
                }
            }
        }
        return cells;
    }

    /** The unit is sold once without an error, apart from these cases. */
    private static String expected(String library, String kind, String scenario) {
        return switch (scenario) {
            // MongoDB itself rejects the next operation.
            case "Commit inside" -> kind.equals("mongodb") ? "ClientSessionException" : "UNFENCED";
            case "Caught failure inside" -> {
                if (kind.matches("postgresql|pgbouncer|mongodb")) {
                    yield "UNFENCED";
                }
                yield library.equals("JPA") ? "UnexpectedRollbackException" : SOLD_ONCE;
            }
            case "Open transaction" -> kind.matches("mariadb|mysql|mongodb") ? "INVALID_ARGUMENT" : SOLD_ONCE;
            case "Frozen holder" -> "TIMEOUT";
            default -> SOLD_ONCE;
        };
    }

    @AfterAll
    static void closeTarget() {
        Target last = target;
        target = null;
        targetName = null;
        if (last != null) {
            last.close();
        }
    }

    @ParameterizedTest(name = "{0}, {1}: {2}")
    @MethodSource("cells")
    void g11_eachScenarioSellsTheUnitOnce(String library, String kind, String scenario) throws Throwable {
        String expected = expected(library, kind, scenario);
        if (!(library + kind).equals(targetName)) {
            closeTarget();
            target = open(library, kind);
            targetName = library + kind;
        }
        target.reset();
        buyer = target.app().bean(Buyer.class);

        Throwable error = run(scenario);
        if (!outcome(error).equals(expected)) {
            fail(library + ", " + kind + ", " + scenario + ": " + outcome(error) + ", not " + expected, error);
        }
        assertEquals(sales.get(), target.sold(), "reported and stored sales");
        if (error == null) {
            assertEquals(1, sales.get());
        }
        // Whatever has happened, the unit is sold exactly once in the end.
        locked(this::buy).execute();
        assertEquals(1, sales.get());
        assertEquals(1, target.sold());
        assertEquals(0, target.stock());
        assertEquals(
                LockInfo.State.FREE, target.app().other().inspect(Race.NAME).state());
    }

    private static String outcome(Throwable error) {
        if (error instanceof FencelockException) {
            return ((FencelockException) error).code();
        }
        return error == null ? SOLD_ONCE : error.getClass().getSimpleName();
    }

    /** Returns the scenario's error, or null. */
    private Throwable run(String scenario) {
        return switch (scenario) {
            case "Overtaken before the fence" -> overtakenBeforeTheFence();
            case "Paused after the read" -> race(locked(this::buy));
            case "Commit inside" -> race(locked(this::commitAndBuy));
            case "Caught failure inside" -> Race.errorOf(locked(this::buyAndCatchFailure));
            case "Open transaction" -> race(() -> count(buyer.transactional(this::readAndLock)));
            case "Two names" -> race(() -> count(buyer.lockedAll(List.of(2L, 1L), this::buy)));
            case "Frozen holder" -> frozenHolder();
            default -> fail("unknown scenario: " + scenario);
        };
    }

    /** Pauses A in an advice between the lock and the transaction. */
    private Throwable overtakenBeforeTheFence() {
        MethodInterceptor pause = call -> {
            Race.pause();
            return call.proceed();
        };
        Advised proxy = (Advised) buyer;
        proxy.addAdvice(proxy.indexOf(target.app().bean(TransactionInterceptor.class)), pause);
        try {
            return race(locked(this::buyAfterB));
        } finally {
            proxy.removeAdvice(pause);
        }
    }

    private Throwable frozenHolder() {
        Executable b = () -> count(buyer.lockedWithinASecond(1, this::buy));
        Race race = Race.run(target.app(), () -> false, locked(this::buy), b);
        assertNull(race.a, race.toString());
        return race.b;
    }

    /** Returns the error of A. B must succeed. */
    private Throwable race(Executable a) {
        Race race = Race.run(target.app(), target::hasWaiter, a, locked(this::buy));
        assertNull(race.b, race.toString());
        return race.a;
    }

    private Executable locked(Callable<Boolean> body) {
        return () -> count(buyer.locked(1, body));
    }

    private void count(boolean sold) {
        sales.addAndGet(sold ? 1 : 0);
    }

    private boolean buy() {
        int stock = target.read();
        Race.pause();
        if (stock > 0) {
            target.sell(stock - 1);
        }
        return stock > 0;
    }

    private boolean buyAfterB() {
        assertEquals(1, sales.get(), "B's sales");
        return buy();
    }

    private boolean commitAndBuy() {
        target.commit();
        return buy();
    }

    private boolean buyAndCatchFailure() {
        assertTrue(buy());
        assertThrows(RuntimeException.class, target::fail);
        return true;
    }

    private boolean readAndLock() throws Exception {
        assertEquals(1, target.read());
        Race.pause();
        return buyer.locked(1, () -> {
            target.refresh();
            return buyAfterB();
        });
    }
}
