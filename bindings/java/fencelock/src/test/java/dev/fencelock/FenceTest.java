package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.fencelock.jdbc.Fence;
import dev.fencelock.jdbc.Fence.Session;
import dev.fencelock.jdbc.Fence.Start;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.UUID;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.postgresql.ds.PGSimpleDataSource;
import org.postgresql.jdbc.AutoSave;

/** Tests {@link Fence} as a framework uses it, on transactions that the framework has begun. */
class FenceTest {
    private static final TransactionOptions DEFAULTS = TransactionOptions.defaults();

    private final Fencelock client = Fencelock.connect("memory:" + UUID.randomUUID());
    private final NamedLock lock = client.lock("product/1");

    @AfterEach
    void close() {
        client.forceClose();
    }

    private static Connection begin(Shop shop) throws SQLException {
        Connection connection = shop.database.getConnection();
        connection.setAutoCommit(false);
        return connection;
    }

    /** Writes the fence, reads the stock and releases the lock. The transaction stays open. */
    private int fenceAndRead(Connection connection) throws SQLException {
        Fence.Body<Integer, RuntimeException> body = fence -> {
            fence.write(Session.of(connection), Start.OWN);
            return Shop.stock(connection);
        };
        return Fence.run(lock, DEFAULTS, body);
    }

    private static boolean isWaitingAtRow(Connection observer) throws SQLException {
        String sql = "SELECT 1 FROM information_schema.processlist"
                + " WHERE db = DATABASE() AND info LIKE '%INSERT INTO fencelock_fence%'"
                + " AND id <> CONNECTION_ID()";
        try (Statement statement = observer.createStatement();
                ResultSet rows = statement.executeQuery(sql)) {
            return rows.next();
        }
    }

    /** Spring's REQUIRES_NEW commits on a second connection, and leaves no trace in the row. */
    @Test
    @Tag("slow")
    void g11_aHolderSeesTheCommitsThatHappenedWhileItWaitedAtTheRow() throws Exception {
        try (Shop shop = new Shop("mariadb");
                Connection earlier = begin(shop);
                Connection later = begin(shop)) {
            fenceAndRead(earlier);
            Support.Threads threads = new Support.Threads();
            threads.start(() -> assertEquals(99, fenceAndRead(later)));
            Support.awaitTrue(() -> isWaitingAtRow(earlier));
            Shop.run(shop.database, "UPDATE product SET stock = 99");
            earlier.rollback();
            threads.join(Support.HANG_TIMEOUT);
        }
    }

    @Test
    void theSavepointsOfThePostgresqlDriverAreAccepted() throws Exception {
        try (Shop shop = new Shop("postgresql")) {
            ((PGSimpleDataSource) shop.database).setAutosave(AutoSave.ALWAYS);
            try (Connection connection = begin(shop)) {
                assertEquals(100, fenceAndRead(connection));
            }
        }
    }

    @Test
    @Tag("slow")
    void theFirstTransactionOnlyGetsTheRestOfTheTimeout() throws Exception {
        Duration timeout = Duration.ofSeconds(2);
        try (Shop shop = new Shop("postgresql");
                Connection earlier = begin(shop);
                Connection later = begin(shop)) {
            fenceAndRead(earlier);
            Fence.Body<Long, InterruptedException> body = fence -> {
                Thread.sleep(timeout.toMillis());
                long start = System.nanoTime();
                assertThrows(LockTimeoutException.class, () -> fence.write(Session.of(later), Start.JOINED));
                return System.nanoTime() - start;
            };
            assertTrue(Fence.run(lock, DEFAULTS.timeout(timeout), body) < timeout.toNanos());
        }
    }
}
