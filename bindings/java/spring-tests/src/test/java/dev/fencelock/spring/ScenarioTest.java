package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;

import dev.fencelock.FencelockException;
import dev.fencelock.LockInfo;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Paths;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Locale;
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

/** Runs Spring's rows of the scenario table in {@code databases.md}. A and B want the last unit. */
class ScenarioTest {
    private static final String SOLD_ONCE = "sold once";

    /** A running application with the bean {@link Buyer}, and its library for the database. */
    interface Target extends AutoCloseable {
        App app();

        // These four run in a buyer's transaction.

        int read();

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
        @Locked("product/#{#id}")
        @Transactional
        public boolean locked(long id, Callable<Boolean> body) throws Exception {
            return body.call();
        }

        @Locked("product/#{#ids}")
        @Transactional
        public boolean lockedAll(List<Long> ids, Callable<Boolean> body) throws Exception {
            return body.call();
        }

        @Locked(value = "product/#{#id}", timeout = "1s")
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

    private static Target open(String row, String kind) {
        switch (row) {
            case "Spring: JdbcTemplate":
                return new SqlTarget.Jdbc().start(kind);
            case "Spring: JPA":
                return new SqlTarget.Jpa().start(kind);
            case "Spring: MyBatis":
                return new SqlTarget.MyBatis().start(kind);
            case "Spring: MongoTemplate":
                return new MongoTarget();
            default:
                return fail("unknown target: " + row);
        }
    }

    static List<Arguments> cells() throws IOException {
        List<String> page = Files.readAllLines(Paths.get("../../../core/docs/databases.md"));
        List<Arguments> cases = new ArrayList<>();
        String[] header = null;
        for (String line : page.subList(page.indexOf("## Scenarios"), page.size())) {
            String[] cells = line.replace("`", "").split("\\s*\\|\\s*");
            if (line.startsWith("| Target |")) {
                header = cells;
            } else if (line.startsWith("| Spring: ")) {
                for (String kind : cells[2].toLowerCase(Locale.ROOT).split(", ")) {
                    if (Database.QUICK && !kind.equals("postgresql")) {
                        continue;
                    }
                    for (int i = 3; i < header.length; i++) {
                        cases.add(Arguments.of(cells[1], kind, header[i], cells[i]));
                    }
                }
            }
        }
        assertFalse(cases.isEmpty(), "the table has no row for Spring");
        return cases;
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
    void g11_eachScenarioEndsAsTheTableSays(String row, String kind, String scenario, String expected)
            throws Throwable {
        if (!(row + kind).equals(targetName)) {
            closeTarget();
            target = open(row, kind);
            targetName = row + kind;
        }
        target.reset();
        buyer = target.app().bean(Buyer.class);

        Throwable error = run(scenario);
        if (!outcome(error).equals(expected)) {
            fail(row + ", " + kind + ", " + scenario + ": " + outcome(error) + ", not " + expected, error);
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
        assertEquals(LockInfo.State.FREE, target.app().other().inspect(Race.NAME).state());
    }

    private static String outcome(Throwable error) {
        if (error instanceof FencelockException) {
            return ((FencelockException) error).code();
        }
        return error == null ? SOLD_ONCE : error.getClass().getSimpleName();
    }

    /** Returns the error that the table names, or null. */
    private Throwable run(String scenario) {
        switch (scenario) {
            case "Overtaken before the fence":
                return overtakenBeforeTheFence();
            case "Paused after the read":
                return race(locked(this::buy));
            case "Commit inside":
                return race(locked(this::commitAndBuy));
            case "Caught failure inside":
                return Race.errorOf(locked(this::buyAndCatchFailure));
            case "Open transaction":
                return race(() -> count(buyer.transactional(this::readAndLock)));
            case "Two names":
                return race(() -> count(buyer.lockedAll(Arrays.asList(2L, 1L), this::buy)));
            case "Frozen holder":
                return frozenHolder();
            default:
                return fail("unknown scenario: " + scenario);
        }
    }

    /** Pauses A in an advice between the lock and the transaction. */
    private Throwable overtakenBeforeTheFence() {
        MethodInterceptor pause =
                call -> {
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
        return buyer.locked(1, this::buyAfterB);
    }
}
