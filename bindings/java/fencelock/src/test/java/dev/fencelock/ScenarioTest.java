package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.parallel.Execution;
import org.junit.jupiter.api.parallel.ExecutionMode;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.Arguments;
import org.junit.jupiter.params.provider.MethodSource;

/**
 * Runs the seven scenarios over JDBC. Two buyers want the last unit.
 * The first buyer is the subject of each scenario, and the rival runs on another thread.
 */
@Execution(ExecutionMode.CONCURRENT)
class ScenarioTest {
    private enum Scenario {
        OVERTAKEN_BEFORE_THE_FENCE,
        PAUSED_AFTER_THE_READ,
        COMMIT_INSIDE,
        CAUGHT_FAILURE_INSIDE,
        OPEN_TRANSACTION,
        TWO_NAMES,
        FROZEN_HOLDER
    }

    private static final String NAME = "product/1";
    private static final String SOLD_ONCE = "sold once";
    private static final Duration SHORT_TIME = Duration.ofMillis(50);

    private final String url = "memory:" + UUID.randomUUID();
    private final Fencelock client = Fencelock.connect(url);
    private final Fencelock rival = Fencelock.connect(url);
    private final NamedLock lock = client.lock(NAME);

    /** The number of sales that were reported to a buyer. */
    private final AtomicInteger sales = new AtomicInteger();

    private Shop shop;
    private DataSource source;

    static List<Arguments> cases() {
        List<String> kinds = new ArrayList<>(Support.databases());
        if (!Support.QUICK) {
            kinds.addAll(List.of("pgbouncer", "h2/postgresql", "h2/mysql"));
        }
        List<Arguments> cases = new ArrayList<>();
        for (String kind : kinds) {
            for (Scenario scenario : Scenario.values()) {
                cases.add(Arguments.of(scenario, kind, true));
                cases.add(Arguments.of(scenario, kind, false));
            }
        }
        return cases;
    }

    private static String expected(Scenario scenario, String kind, boolean autoCommit) {
        return switch (scenario) {
            case OVERTAKEN_BEFORE_THE_FENCE -> autoCommit ? SOLD_ONCE : "LOST";
            case COMMIT_INSIDE -> kind.equals("sqlite") ? "driver's error" : "UNFENCED";
            case CAUGHT_FAILURE_INSIDE -> kind.matches("postgresql|pgbouncer") ? "UNFENCED" : SOLD_ONCE;
            case OPEN_TRANSACTION -> kind.matches("mariadb|mysql") ? "INVALID_ARGUMENT" : SOLD_ONCE;
            case FROZEN_HOLDER -> "TIMEOUT";
            default -> SOLD_ONCE;
        };
    }

    @AfterEach
    void close() throws Exception {
        assertEquals(LockInfo.State.FREE, rival.inspect(NAME).state());
        client.forceClose();
        rival.forceClose();
        if (shop != null) {
            shop.close();
        }
    }

    @ParameterizedTest(name = "{0} on {1}, auto-commit {2}")
    @MethodSource("cases")
    void g11_eachScenarioSellsOnceOrFails(Scenario scenario, String kind, boolean autoCommit) throws Exception {
        shop = new Shop(kind);
        if (kind.equals("sqlite") && scenario == Scenario.COMMIT_INSIDE) {
            // Otherwise the first buyer's read would block the rival's commit.
            Shop.run(shop.database, "PRAGMA journal_mode = WAL");
        }
        Shop.run(shop.database, "UPDATE product SET stock = 1");
        source = Shop.dataSource(() -> {
            Connection connection = shop.database.getConnection();
            connection.setAutoCommit(autoCommit);
            return connection;
        });
        String outcome = SOLD_ONCE;
        try {
            run(scenario);
        } catch (FencelockException error) {
            outcome = error.code();
        } catch (SQLException error) {
            outcome = "driver's error";
        }
        assertEquals(expected(scenario, kind, autoCommit), outcome);
        if (outcome.equals(SOLD_ONCE)) {
            assertEquals(1, sales.get());
        }
        // Whatever has happened, the unit is sold exactly once in the end.
        count(rival.lock(NAME).inTransaction(source, ScenarioTest::buy));
        assertEquals(1, sales.get());
        assertEquals(0, shop.stock());
    }

    private void run(Scenario scenario) throws Exception {
        switch (scenario) {
            case OVERTAKEN_BEFORE_THE_FENCE -> overtakenBeforeTheFence();
            case PAUSED_AFTER_THE_READ -> count(lock.inTransaction(source, this::buyWithPause));
            case COMMIT_INSIDE -> commitInside();
            case CAUGHT_FAILURE_INSIDE -> caughtFailureInside();
            case OPEN_TRANSACTION -> openTransaction();
            case TWO_NAMES -> count(client.lockAll(List.of("cart", NAME)).inTransaction(source, this::buyWithPause));
            case FROZEN_HOLDER -> frozenHolder();
        }
    }

    private void overtakenBeforeTheFence() throws Exception {
        AtomicBoolean isFirst = new AtomicBoolean(true);
        DataSource late = Shop.dataSource(() -> {
            if (isFirst.getAndSet(false)) {
                assertTrue(rival.forceRelease(NAME));
                rivalTries(Support.HANG_TIMEOUT);
                assertEquals(1, sales.get());
            }
            return source.getConnection();
        });
        count(lock.inTransaction(late, ScenarioTest::buy));
    }

    private void commitInside() throws Exception {
        TransactionBody<Boolean, Exception> body = connection -> {
            connection.commit();
            return buyWithPause(connection);
        };
        count(lock.inTransaction(source, body));
    }

    private void caughtFailureInside() throws Exception {
        TransactionBody<Boolean, Exception> body = connection -> {
            boolean sold = buy(connection);
            String duplicate = "INSERT INTO product VALUES (1, 1)";
            assertThrows(SQLException.class, () -> Shop.run(connection, duplicate));
            return sold;
        };
        count(lock.inTransaction(source, body));
    }

    /** A data source has an open transaction inside the call of another lock. */
    private void openTransaction() throws Exception {
        TransactionBody<Boolean, Exception> outer = connection -> {
            Shop.stock(connection);
            rivalTries(SHORT_TIME);
            return lock.inTransaction(source, ScenarioTest::buy);
        };
        count(client.lock("user/1").inTransaction(source, outer));
    }

    private void frozenHolder() throws Exception {
        List<LockTimeoutException> timeouts = new ArrayList<>();
        lock.runInTransaction(source, connection -> {
            assertTrue(rival.forceRelease(NAME));
            Duration timeout = Support.QUICK ? SHORT_TIME : Duration.ofSeconds(1);
            long start = System.nanoTime();
            timeouts.addAll(rivalTries(timeout));
            Support.assertWithin(timeout.plusSeconds(1), Support.since(start));
        });
        if (!timeouts.isEmpty()) {
            throw timeouts.get(0);
        }
    }

    private boolean buyWithPause(Connection connection) throws Exception {
        int stock = Shop.stock(connection);
        assertTrue(rival.forceRelease(NAME));
        rivalTries(SHORT_TIME);
        return sell(connection, stock);
    }

    /** Lets the rival try to buy, and returns its timeout if it had one. */
    private List<LockTimeoutException> rivalTries(Duration timeout) throws Exception {
        List<LockTimeoutException> timeouts = new ArrayList<>();
        Support.Threads threads = new Support.Threads();
        threads.start(() -> {
            try {
                count(rival.lock(NAME).inTransaction(source, timeout, ScenarioTest::buy));
            } catch (LockTimeoutException error) {
                timeouts.add(error);
            }
        });
        threads.join(Support.HANG_TIMEOUT);
        return timeouts;
    }

    private void count(boolean sold) {
        sales.addAndGet(sold ? 1 : 0);
    }

    private static boolean buy(Connection connection) throws SQLException {
        return sell(connection, Shop.stock(connection));
    }

    private static boolean sell(Connection connection, int stock) throws SQLException {
        if (stock > 0) {
            Shop.run(connection, "UPDATE product SET stock = " + (stock - 1));
        }
        return stock > 0;
    }
}
