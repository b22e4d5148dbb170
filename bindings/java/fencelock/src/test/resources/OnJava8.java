import dev.fencelock.Fencelock;
import dev.fencelock.LockLostException;
import dev.fencelock.LockOptions;
import dev.fencelock.LockTimeoutException;
import dev.fencelock.NamedLock;
import dev.fencelock.RustLock;
import dev.fencelock.jdbc.Fence;
import dev.fencelock.micrometer.FencelockMetrics;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.simple.SimpleMeterRegistry;
import java.sql.Connection;
import java.sql.ResultSet;
import java.time.Duration;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.logging.LogRecord;
import java.util.logging.Logger;
import java.util.logging.StreamHandler;
import org.sqlite.SQLiteDataSource;

/** The program that JarTest compiles and runs with Java 8. Its arguments are a URL and a JDBC URL. */
public class OnJava8 {
    private static final Logger LOGGER = Logger.getLogger("dev.fencelock");
    private static final BlockingQueue<String> WARNINGS = new LinkedBlockingQueue<>();
    private static final InheritableThreadLocal<String> USER = new InheritableThreadLocal<>();

    public static void main(String[] arguments) throws Exception {
        System.out.println("java: " + System.getProperty("java.specification.version"));
        collectWarnings();
        USER.set("alice");
        // An interrupt must not leave the library unusable.
        Thread.currentThread().interrupt();
        String createTable = Fence.createTable("sqlite");
        Thread.interrupted();

        Fencelock client = Fencelock.connect(arguments[0]);
        reenterAndHandOver(client.lock("a"));
        lose(client);
        commit(client.lock("a"), arguments[1], createTable);
        forget(client.lock("forgotten"));
        exportMetrics(client);

        RustLock held = client.acquire("hook");
        Runtime.getRuntime().addShutdownHook(new Thread(() -> System.out.println("hook: " + held.isHeld())));
    }

    private static void collectWarnings() {
        LOGGER.setUseParentHandlers(false);
        LOGGER.addHandler(new StreamHandler() {
            @Override
            public void publish(LogRecord record) {
                WARNINGS.add(record.getMessage());
            }
        });
    }

    private static void awaitWarning(String part) throws InterruptedException {
        String warning = null;
        while (warning == null || !warning.contains(part)) {
            System.gc();
            warning = WARNINGS.poll(10, TimeUnit.MILLISECONDS);
        }
    }

    private static void reenterAndHandOver(NamedLock lock) throws Exception {
        lock.lock();
        try (RustLock again = lock.acquire()) {
            System.out.println("holds: " + lock.holdCount());
        }
        try {
            lock.acquireAsync(Duration.ZERO).get();
        } catch (Exception e) {
            System.out.println("timeout: " + (e.getCause() instanceof LockTimeoutException));
        }
        long token = lock.token();
        CompletableFuture<RustLock> next = lock.acquireAsync();
        CompletableFuture<String> inherited = next.thenApply(held -> USER.get());
        lock.unlock();
        // A thread that waits for a future may run its callbacks.
        while (!inherited.isDone()) {
            Thread.yield();
        }
        System.out.println("inherited: " + inherited.get());
        try (RustLock held = next.get()) {
            System.out.println("handover: " + (held.token() > token));
        }
    }

    private static void lose(Fencelock client) throws Exception {
        LockOptions fixed = LockOptions.defaults().ttl(Duration.ofSeconds(1)).renew(false);
        try (RustLock held = client.lock("lost", fixed).acquire()) {
            held.lost().get();
            awaitWarning("lease lost");
        } catch (LockLostException e) {
            System.out.println("loss: " + e.code());
        }
    }

    private static void commit(NamedLock lock, String url, String createTable) throws Exception {
        SQLiteDataSource database = new SQLiteDataSource();
        database.setUrl(url);
        try (Connection plain = database.getConnection()) {
            plain.createStatement().execute(createTable);
            plain.createStatement().execute("CREATE TABLE sale (units integer)");
            lock.runInTransaction(database, fenced -> fenced.createStatement().execute("INSERT INTO sale VALUES (7)"));
            ResultSet row = plain.createStatement().executeQuery("SELECT units FROM sale");
            System.out.println("committed: " + (row.next() ? row.getInt(1) : 0));
        }
    }

    private static void forget(NamedLock lock) throws Exception {
        lock.acquire();
        awaitWarning("never released");
        System.out.println("forgotten: " + lock.isHeldByCurrentThread());
    }

    private static void exportMetrics(Fencelock client) {
        client.lock("orders/1").lock();
        MeterRegistry registry = new SimpleMeterRegistry();
        new FencelockMetrics(client).bindTo(registry);
        double leases =
                registry.get("fencelock.leases").tag("group", "orders").gauge().value();
        System.out.println("leases: " + leases);
    }
}
