package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import java.io.IOException;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.UUID;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.postgresql.ds.PGSimpleDataSource;

/** Tests the statements that PostgreSQL's driver sends together: their round trips, limits and errors. */
class RoundTripTest {
    private final Fencelock client = Fencelock.connect("memory:" + UUID.randomUUID());
    private final NamedLock lock = client.lock("product/'; COMMIT; -- ?");
    private final Shop shop = new Shop("postgresql");
    private final PGSimpleDataSource direct = (PGSimpleDataSource) shop.database;

    RoundTripTest() throws SQLException {}

    /** A proxy for one connection, which counts how often the server begins to reply. */
    private static final class Link implements AutoCloseable {
        final ServerSocket listener = new ServerSocket(0, 1, InetAddress.getLoopbackAddress());
        volatile boolean dropsReply;
        private int trips;
        private boolean hasRequest;

        Link(PGSimpleDataSource server) throws IOException {
            Thread.ofPlatform().daemon().start(() -> {
                try (Socket near = listener.accept();
                        Socket far = new Socket(server.getServerNames()[0], server.getPortNumbers()[0])) {
                    Thread.ofPlatform().daemon().start(() -> copy(far, near, true));
                    copy(near, far, false);
                } catch (IOException closed) {
                    // The test's own call then fails.
                }
            });
        }

        private void copy(Socket from, Socket to, boolean isReply) {
            byte[] data = new byte[1 << 16];
            try (to) {
                for (int size; (size = from.getInputStream().read(data)) > 0 && !(isReply && dropsReply); ) {
                    count(isReply);
                    to.getOutputStream().write(data, 0, size);
                }
            } catch (IOException closed) {
                // The other direction has ended.
            }
        }

        private synchronized void count(boolean isReply) {
            trips += isReply && hasRequest ? 1 : 0;
            hasRequest = !isReply;
        }

        synchronized int takeTrips() {
            int taken = trips;
            trips = 0;
            return taken;
        }

        @Override
        public void close() throws IOException {
            listener.close();
        }
    }

    @AfterEach
    void close() throws Exception {
        client.forceClose();
        shop.close();
    }

    static List<String> modes() {
        return List.of(
                "preferQueryMode=extended",
                "preferQueryMode=simple",
                "preferQueryMode=extendedForPrepared",
                "preferQueryMode=extendedCacheEverything",
                "prepareThreshold=0&defaultRowFetchSize=1",
                "prepareThreshold=-1",
                "autosave=conservative",
                "autosave=always&cleanupSavepoints=true");
    }

    private PGSimpleDataSource source(int port, String mode) {
        PGSimpleDataSource source = new PGSimpleDataSource();
        source.setUrl("jdbc:postgresql://%s:%d/%s?user=%s&%s"
                .formatted(direct.getServerNames()[0], port, direct.getDatabaseName(), direct.getUser(), mode));
        return source;
    }

    private DataSource source(String mode) {
        return source(direct.getPortNumbers()[0], mode);
    }

    @ParameterizedTest
    @ValueSource(strings = {"preferQueryMode=extended", "preferQueryMode=simple"})
    void aConnectionOfHikariNeedsTwoRoundTripsAndOneForATimeout(String mode) throws Exception {
        try (Link link = new Link(direct);
                HikariDataSource pool = new HikariDataSource()) {
            pool.setDataSource(source(link.listener.getLocalPort(), mode));
            pool.setMaximumPoolSize(1);
            DataSource counted = Shop.dataSource(() -> {
                Connection connection = pool.getConnection();
                link.takeTrips();
                return connection;
            });
            // The driver prepares a statement at its fifth use.
            for (int i = 0; i < 16; i++) {
                lock.runInTransaction(counted, i % 2 == 0 ? null : Support.HANG_TIMEOUT, Shop::sell);
                assertEquals(2 + 1 + i % 2, link.takeTrips(), "sale " + i);
            }
        }
        assertEquals(100 - 16, shop.stock());
    }

    @ParameterizedTest
    @MethodSource("modes")
    void theLimitEndsTheWaitForTheTableAndSparesTheBody(String mode) throws Exception {
        try (Connection backup = direct.getConnection()) {
            backup.setAutoCommit(false);
            Shop.run(backup, "LOCK TABLE fencelock_fence");
            assertThrows(
                    LockTimeoutException.class,
                    () -> lock.runInTransaction(source(mode), Duration.ofMillis(50), Shop::sell));
        }
        String sell = "UPDATE product SET stock = 99 WHERE current_setting('lock_timeout') = '77s'";
        DataSource patient = source(mode + "&options=-c%20lock_timeout=77s");
        lock.runInTransaction(patient, Support.HANG_TIMEOUT, connection -> Shop.run(connection, sell));
        assertEquals(99, shop.stock());
    }

    @ParameterizedTest
    @MethodSource("modes")
    void g11_theServerSkipsTheCommitOfAnotherTransaction(String mode) throws Exception {
        Exception error = assertThrows(
                UnfencedException.class,
                () -> lock.runInTransaction(source(mode), connection -> {
                    connection.rollback();
                    Shop.sell(connection);
                }));
        assertTrue(error.getMessage().contains("ended the fenced transaction"), error.getMessage());
        assertEquals(100, shop.stock());
    }

    @ParameterizedTest
    @MethodSource("modes")
    void anErrorOfTheCommitIsTheDriversOwn(String mode) throws Exception {
        SQLException error = assertThrows(
                SQLException.class,
                () -> lock.runInTransaction(source(mode), connection -> {
                    Shop.sell(connection);
                    Shop.run(connection, "CREATE TABLE twice (n int UNIQUE INITIALLY DEFERRED)");
                    Shop.run(connection, "INSERT INTO twice VALUES (1), (1)");
                }));
        assertEquals("23505", error.getSQLState());
        assertEquals(100, shop.stock());
    }

    @Test
    void aLostReplyToTheCommitIsAConnectionError() throws Exception {
        try (Link link = new Link(direct)) {
            DataSource source = source(link.listener.getLocalPort(), "");
            SQLException error = assertThrows(
                    SQLException.class,
                    () -> lock.runInTransaction(source, connection -> {
                        Shop.sell(connection);
                        link.dropsReply = true;
                    }));
            assertEquals("08006", error.getSQLState());
        }
        assertEquals(99, shop.stock());
    }

    @Test
    void theCommitOfAWrapperStillDecides() throws Exception {
        DataSource dryRun = Shop.dataSource(() -> {
            Connection connection = direct.getConnection();
            InvocationHandler handler =
                    (self, method, arguments) -> method.getName().equals("commit")
                            ? Connection.class.getMethod("rollback").invoke(connection)
                            : method.invoke(connection, arguments);
            return (Connection)
                    Proxy.newProxyInstance(Shop.class.getClassLoader(), new Class<?>[] {Connection.class}, handler);
        });
        lock.runInTransaction(dryRun, Shop::sell);
        assertEquals(100, shop.stock());
    }
}
