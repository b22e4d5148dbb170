package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.io.EOFException;
import java.net.ConnectException;
import java.net.SocketException;
import java.sql.SQLException;
import java.sql.SQLNonTransientConnectionException;
import java.sql.SQLRecoverableException;
import java.sql.SQLTransientConnectionException;
import java.util.List;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;

/** Spring MVC replies with 200 to an error that looks as if its HTTP client had left. */
class BrokenConnectionTest extends TwoClients {
    static List<SQLException> mistakable() {
        return List.of(
                new SQLException("I/O error", "08006", 0, new EOFException()),
                new SQLRecoverableException("link failure", "08S01", 1, new SocketException("Broken pipe")),
                new SQLNonTransientConnectionException("Connection reset by peer", "90067", 90067),
                new SQLTransientConnectionException("no connection", null, new SQLException(new EOFException())));
    }

    private static DataSource failingWith(SQLException error) {
        return Shop.dataSource(() -> {
            throw error;
        });
    }

    private static void assertIsUnmistakableCopy(SQLException original, SQLException copy) {
        assertNull(copy.getCause());
        assertFalse(copy.getMessage().contains("Connection reset"));
        assertEquals(original.getClass(), copy.getClass());
        assertEquals(original.getSQLState(), copy.getSQLState());
        assertEquals(original.getErrorCode(), copy.getErrorCode());
        assertArrayEquals(new Throwable[] {original}, copy.getSuppressed());
    }

    @ParameterizedTest
    @MethodSource("mistakable")
    void anErrorAtTheStartLosesItsCause(SQLException broken) {
        NamedLock lock = open("memory");
        assertIsUnmistakableCopy(
                broken, assertThrows(SQLException.class, () -> lock.runInTransaction(failingWith(broken), Shop::sell)));
    }

    @ParameterizedTest
    @MethodSource("mistakable")
    void anErrorOfTheBodyLosesItsCause(SQLException broken) throws Exception {
        try (Shop shop = new Shop("h2");
                RustLock held = open("memory").acquire()) {
            TransactionBody<Void, SQLException> body = connection -> {
                throw broken;
            };
            assertIsUnmistakableCopy(
                    broken, assertThrows(SQLException.class, () -> held.inTransaction(shop.database, body)));
        }
    }

    @Test
    void anotherErrorStaysTheDriversOwn() {
        NamedLock lock = open("memory");
        SQLException refused = new SQLException("no connection", "08001", new ConnectException("Connection refused"));
        assertSame(
                refused,
                assertThrows(SQLException.class, () -> lock.runInTransaction(failingWith(refused), Shop::sell)));
    }
}
