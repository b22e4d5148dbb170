import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.fail;

import dev.fencelock.Fencelock;
import dev.fencelock.LockLostException;
import dev.fencelock.LockTimeoutException;
import dev.fencelock.RustLock;
import dev.fencelock.jdbc.Fence;
import java.sql.SQLException;
import java.time.Duration;
import org.h2.jdbcx.JdbcDataSource;
import org.junit.jupiter.api.Test;

/** Tests that need no server. A thread may acquire its own lock again, so the rival has a second client. */
public class LostLockTest {
    @Test
    public void aRivalWaitsAndThenOvertakesTheHolder() {
        try (Fencelock client = Fencelock.connect("memory:test");
                Fencelock rival = Fencelock.connect("memory:test")) {
            RustLock held = client.acquire("product/123");
            assertThrows(LockTimeoutException.class, () -> rival.acquire("product/123", Duration.ZERO));

            rival.forceRelease("product/123"); // ends the lease at once, as a long pause would
            assertThrows(LockLostException.class, held::renew);
            assertThrows(LockLostException.class, held::close);
        }
    }

    @Test
    public void theFenceRejectsAnOvertakenHolder() throws SQLException {
        var database = new JdbcDataSource();
        database.setURL("jdbc:h2:mem:shop;DB_CLOSE_DELAY=-1");
        try (var connection = database.getConnection()) {
            // In H2's MODE=PostgreSQL or MODE=MySQL, your migration's table works too.
            connection.createStatement().execute(Fence.createTable("h2"));
        }

        try (Fencelock client = Fencelock.connect("memory:test");
                Fencelock rival = Fencelock.connect("memory:test")) {
            RustLock held = client.acquire("product/123");
            rival.forceRelease("product/123");
            rival.lock("product/123").runInTransaction(database, connection -> {});

            assertThrows(LockLostException.class, () -> held.runInTransaction(database, connection -> fail()));
            assertThrows(LockLostException.class, held::close);
        }
    }
}
