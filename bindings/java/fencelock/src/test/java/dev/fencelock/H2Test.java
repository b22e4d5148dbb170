package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.sql.Statement;
import java.util.UUID;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Tests the parts of the core's H2 dialect that the scenarios don't reach. Only Java can run H2. */
class H2Test {
    private final String url = "memory:" + UUID.randomUUID();
    private final Fencelock client = Fencelock.connect(url);
    private final Fencelock other = Fencelock.connect(url);
    private final NamedLock lock = client.lock("product/1");
    private final Shop shop = new Shop("h2");

    H2Test() throws SQLException {}

    @AfterEach
    void close() throws Exception {
        client.forceClose();
        other.forceClose();
        shop.close();
    }

    private static int number(Connection connection, String sql) throws SQLException {
        try (Statement statement = connection.createStatement();
                ResultSet row = statement.executeQuery(sql)) {
            row.next();
            return row.getInt(1);
        }
    }

    @Test
    void g11_aRollbackToASavepointBeforeANestedFencePreventsTheCommit() throws Exception {
        NamedLock inner = client.lock("product/2");
        TransactionBody.WithoutResult<SQLException> body = connection -> {
            Savepoint beforeFence = connection.setSavepoint();
            inner.runInTransaction(shop.database, Shop::sell);
            connection.rollback(beforeFence);
            inner.runInTransaction(shop.database, Shop::sell);
        };
        assertThrows(UnfencedException.class, () -> lock.runInTransaction(shop.database, body));
        assertEquals(100, shop.stock());
    }

    /** The earlier holder's second transaction leaves the token as it is. */
    @ParameterizedTest
    @ValueSource(strings = {"READ COMMITTED", "REPEATABLE READ", "SNAPSHOT", "SERIALIZABLE"})
    void g11_aHolderThatHasWaitedAtTheRowSeesTheEarlierCommit(String level) throws Exception {
        DataSource source = Shop.dataSource(() -> {
            Connection connection = shop.database.getConnection();
            String set = "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL ";
            Shop.run(connection, set + level);
            return connection;
        });
        Support.ThrowingRunnable next = () -> {
            int stock = other.lock("product/1").inTransaction(source, Shop::stock);
            assertEquals(99, stock);
        };
        Support.Threads threads = new Support.Threads();
        RustLock held = lock.acquire();
        held.runInTransaction(source, connection -> {});
        held.runInTransaction(source, connection -> {
            Shop.sell(connection);
            assertTrue(other.forceRelease("product/1"));
            threads.start(next);
            Support.awaitTrue(this::isASessionBlocked);
        });
        threads.join(Support.HANG_TIMEOUT);
    }

    private boolean isASessionBlocked() throws SQLException {
        String sql = "SELECT count(*) FROM information_schema.sessions WHERE blocker_id IS NOT NULL";
        try (Connection connection = shop.database.getConnection()) {
            return number(connection, sql) > 0;
        }
    }

    @Test
    void theBodyHasTheLockTimeoutOfItsSession() throws Exception {
        DataSource source = Shop.dataSource(() -> {
            Connection connection = shop.database.getConnection();
            Shop.run(connection, "SET LOCK_TIMEOUT 12345");
            return connection;
        });
        int millis = lock.inTransaction(source, connection -> number(connection, "CALL LOCK_TIMEOUT()"));
        assertEquals(12345, millis);
    }

    @Test
    void g11_writesAfterAnImplicitCommitAreNotCommitted() throws Exception {
        TransactionBody.WithoutResult<SQLException> body = connection -> {
            Shop.run(connection, "CREATE TABLE invoice (id int)");
            Shop.sell(connection);
        };
        assertThrows(UnfencedException.class, () -> lock.runInTransaction(shop.database, body));
        assertEquals(100, shop.stock());
    }
}
