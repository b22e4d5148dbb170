package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Paths;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Locale;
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
 * Runs the JDBC rows of the scenario table in {@code databases.md}. Two buyers want the last unit.
 * The first buyer is the subject of each scenario, and the rival runs on another thread.
 */
@Execution(ExecutionMode.CONCURRENT)
class ScenarioTest {
    private static final String TARGET = "Java: JDBC `DataSource`";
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

    static List<Arguments> cells() throws IOException {
        List<String> page = Files.readAllLines(Paths.get("../../../core/docs/databases.md"));
        List<Arguments> cases = new ArrayList<>();
        String[] header = null;
        for (String line : page.subList(page.indexOf("## Scenarios"), page.size())) {
            String[] cells = line.split("\\s*\\|\\s*");
            if (line.startsWith("| Target |")) {
                header = cells;
            } else if (line.startsWith("| " + TARGET)) {
                for (String kind : kinds(cells[2])) {
                    for (int i = 3; i < header.length; i++) {
                        cases.add(Arguments.of(cells[1], kind, header[i], cells[i].replace("`", "")));
                    }
                }
            }
        }
        assertFalse(cases.isEmpty(), "the table has no row for JDBC");
        return cases;
    }

    /** Returns the kinds of {@link Shop} that this tier runs for the databases of a row. */
    private static List<String> kinds(String databases) {
        List<String> kinds = new ArrayList<>();
        for (String database : databases.toLowerCase(Locale.ROOT).split(", ")) {
            if (!Support.QUICK || Support.databases().contains(database)) {
                kinds.add(database);
            }
        }
        if (kinds.contains("h2") && !Support.QUICK) {
            kinds.addAll(Arrays.asList("h2/postgresql", "h2/mysql"));
        }
        return kinds;
    }

    @AfterEach
    void close() throws Exception {
        assertEquals(LockInfo.State.FREE, rival.inspect(NAME).state());
        client.close();
        rival.close();
        shop.close();
    }

    @ParameterizedTest(name = "{0}, {1}: {2}")
    @MethodSource("cells")
    void g11_eachScenarioEndsAsTheTableSays(String target, String kind, String scenario, String expected)
            throws Exception {
        shop = new Shop(kind);
        Shop.run(shop.database, "UPDATE product SET stock = 1");
        boolean autoCommit = !target.endsWith("without auto-commit");
        source =
                Shop.lending(
                        () -> {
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
        assertEquals(expected, outcome);
        if (outcome.equals(SOLD_ONCE)) {
            assertEquals(1, sales.get());
        }
        // Whatever has happened, the unit is sold exactly once in the end.
        count(rival.lock(NAME).inTransaction(source, ScenarioTest::buy));
        assertEquals(1, sales.get());
        assertEquals(0, shop.stock());
    }

    private void run(String scenario) throws Exception {
        switch (scenario) {
            case "Overtaken before the fence":
                overtakenBeforeTheFence();
                break;
            case "Paused after the read":
                count(lock.inTransaction(source, this::buyWithPause));
                break;
            case "Commit inside":
                commitInside();
                break;
            case "Caught failure inside":
                caughtFailureInside();
                break;
            case "Open transaction":
                openTransaction();
                break;
            case "Two names":
                count(client.lockAll(Arrays.asList("cart", NAME)).inTransaction(source, this::buyWithPause));
                break;
            case "Frozen holder":
                frozenHolder();
                break;
            default:
                fail("unknown scenario: " + scenario);
        }
    }

    private void overtakenBeforeTheFence() throws Exception {
        AtomicBoolean isFirst = new AtomicBoolean(true);
        DataSource late =
                Shop.lending(
                        () -> {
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
        TransactionBody<Boolean, Exception> body =
                connection -> {
                    connection.commit();
                    return buyWithPause(connection);
                };
        count(lock.inTransaction(source, body));
    }

    private void caughtFailureInside() throws Exception {
        TransactionBody<Boolean, Exception> body =
                connection -> {
                    boolean sold = buy(connection);
                    String duplicate = "INSERT INTO product VALUES (1, 1)";
                    assertThrows(SQLException.class, () -> Shop.run(connection, duplicate));
                    return sold;
                };
        count(lock.inTransaction(source, body));
    }

    /** A data source has an open transaction inside the call of another lock. */
    private void openTransaction() throws Exception {
        TransactionBody<Boolean, Exception> outer =
                connection -> {
                    Shop.stock(connection);
                    rivalTries(SHORT_TIME);
                    return lock.inTransaction(source, ScenarioTest::buy);
                };
        count(client.lock("user/1").inTransaction(source, outer));
    }

    private void frozenHolder() throws Exception {
        List<LockTimeoutException> timeouts = new ArrayList<>();
        lock.runInTransaction(
                source,
                connection -> {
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
        threads.start(
                () -> {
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
