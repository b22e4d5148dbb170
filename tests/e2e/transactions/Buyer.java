import dev.fencelock.Fencelock;
import dev.fencelock.LockLostException;
import dev.fencelock.LockOptions;
import dev.fencelock.NamedLock;
import dev.fencelock.RustLock;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.lang.reflect.Proxy;
import java.net.URI;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.locks.LockSupport;
import javax.sql.DataSource;
import org.mariadb.jdbc.MariaDbDataSource;
import org.postgresql.ds.PGSimpleDataSource;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;
import shop.GroupCommit;

/** A buyer in Java. shop.py describes its input and output. */
class Buyer {
    private static final BufferedReader LINES = new BufferedReader(new InputStreamReader(System.in));
    private static final int THREADS = 3;
    private static final Duration WORK = Duration.ofMillis(10);

    private final DataSource shop;
    private final String locks;
    private final String database;
    private final int attempts;
    private RedissonClient redisson;
    private SpringBuyer spring;
    private GroupCommit<String, Integer> group;

    private Buyer(String locks, String database, int attempts) throws SQLException {
        this.shop = pausing(shop(database));
        this.locks = locks;
        this.database = database;
        this.attempts = attempts;
    }

    public static void main(String[] arguments) throws Exception {
        Buyer buyer = new Buyer(arguments[0], arguments[1], Integer.parseInt(arguments[2]));
        shop(arguments[1]).getConnection().close(); // loads the driver before any lock is held
        try (Fencelock client = Fencelock.connect(arguments[0])) {
            for (String line = LINES.readLine(); line != null; line = LINES.readLine()) {
                String[] order = line.split(",");
                Duration ttl = Duration.ofMillis(Math.round(Double.parseDouble(order[2]) * 1000));
                buyer.serve(client, order[0], order[1], ttl);
            }
        }
        System.exit(0);
    }

    private void serve(Fencelock client, String product, String way, Duration ttl) throws Exception {
        NamedLock lock = client.lock(product, LockOptions.defaults().ttl(ttl).fair(way.contains("fair")));
        if (way.equals("redisson") && redisson == null) {
            redisson = redisson(URI.create(locks), ttl);
        } else if (way.startsWith("spring") && spring == null) {
            spring = SpringBuyer.start(locks, jdbcUrl(database), ttl);
        }
        if (way.contains("group commit")) {
            group = spring.groupCommit(product, (connection, orders) -> sellMany(connection, product, orders));
        }
        waitAt("ready");
        int count = way.endsWith(" in threads") ? THREADS : 1;
        Callable<Void> buyer = () -> keepBuying(lock, product, way);
        try (ExecutorService threads = Executors.newFixedThreadPool(count)) {
            for (Future<Void> outcome : threads.invokeAll(Collections.nCopies(count, buyer))) {
                outcome.get();
            }
        }
        System.out.println("done");
    }

    private Void keepBuying(NamedLock lock, String product, String way) throws Exception {
        for (int attempt = 0; attempt < Math.max(1, attempts); attempt++) {
            try {
                if (buy(lock, product, way) == 0) {
                    break;
                }
            } catch (Exception error) {
                if (attempts > 0) {
                    System.err.println(way + ": " + error);
                    Throwable cause = error instanceof CompletionException ? error.getCause() : error;
                    String kind = cause.getClass().getSimpleName().replace("Exception", "");
                    System.out.println("error " + kind);
                } else if (error instanceof LockLostException) {
                    at("lost");
                } else {
                    throw error;
                }
            }
        }
        return null;
    }

    /** Buys a unit if there is one. Returns the stock that the buyer has read. */
    private int buy(NamedLock lock, String product, String way) throws Exception {
        return switch (way) {
            case "transaction" -> lock.inTransaction(shop, connection -> inOne(connection, product));
            case "two transactions" -> inTwo(lock, product);
            case "spring" -> spring.buy(product, connection -> inOne(connection, product));
            case "spring group commit in threads" -> group.buy(product);
            case "turns in threads", "fair in threads" ->
                lock.inTransaction(
                        shop, connection -> sellMany(connection, product, 1).get(0));
            case "redisson" -> underRedisson(redisson.getLock(product), product);
            default -> throw new AssertionError("no such way: " + way);
        };
    }

    private int inTwo(NamedLock lock, String product) throws Exception {
        try (RustLock held = lock.acquire()) {
            int stock = held.inTransaction(shop, connection -> read(connection, product));
            at("read");
            return held.inTransaction(shop, connection -> {
                sell(connection, product, stock);
                return stock;
            });
        }
    }

    private int underRedisson(RLock lock, String product) throws Exception {
        lock.lock(); // a lease time would turn the watchdog off
        try (Connection connection = shop.getConnection()) {
            connection.setAutoCommit(false);
            int stock = inOne(connection, product);
            connection.commit();
            return stock;
        } finally {
            lock.unlock();
        }
    }

    private int inOne(Connection connection, String product) throws SQLException, IOException {
        int stock = read(connection, product);
        at("read");
        sell(connection, product, stock);
        return stock;
    }

    /** Reads the stock once, and returns the stock that each order has found. */
    private static List<Integer> sellMany(Connection connection, String product, int orders) throws SQLException {
        List<Integer> stocks = new ArrayList<>();
        for (int stock = read(connection, product); stocks.size() < orders; stock = Math.max(0, stock - 1)) {
            LockSupport.parkNanos(stock == 0 ? 0 : WORK.toNanos());
            sell(connection, product, stock);
            stocks.add(stock);
        }
        return stocks;
    }

    private static int read(Connection connection, String product) throws SQLException {
        String sql = "SELECT stock FROM product WHERE name = ?";
        try (PreparedStatement select = connection.prepareStatement(sql)) {
            select.setString(1, product);
            ResultSet found = select.executeQuery();
            found.next();
            return found.getInt(1);
        }
    }

    private static void sell(Connection connection, String product, int stock) throws SQLException {
        if (stock == 0) {
            return;
        }
        String write = "UPDATE product SET stock = ? WHERE name = ?";
        String order = "INSERT INTO orders (product) VALUES (?)";
        try (PreparedStatement update = connection.prepareStatement(write);
                PreparedStatement insert = connection.prepareStatement(order)) {
            update.setInt(1, stock - 1);
            update.setString(2, product);
            update.executeUpdate();
            insert.setString(1, product);
            insert.executeUpdate();
        }
    }

    private static void waitAt(String point) throws IOException {
        System.out.println(point);
        LINES.readLine();
    }

    /** Waits at a point of the purchase, unless the buyer is in a crowd. */
    private void at(String point) throws IOException {
        if (attempts == 0) {
            waitAt(point);
        }
    }

    private DataSource pausing(DataSource pool) {
        return (DataSource) Proxy.newProxyInstance(
                Buyer.class.getClassLoader(), new Class<?>[] {DataSource.class}, (proxy, method, arguments) -> {
                    if (method.getName().equals("getConnection")) {
                        at("locked");
                    }
                    return method.invoke(pool, arguments);
                });
    }

    private static String jdbcUrl(String url) {
        String rest = "://" + url.substring(url.indexOf('@') + 1) + "?user=shop";
        return url.startsWith("postgresql:") ? "jdbc:postgresql" + rest : "jdbc:mariadb" + rest + "&sslMode=disable";
    }

    private static DataSource shop(String url) throws SQLException {
        if (url.startsWith("postgresql:")) {
            PGSimpleDataSource postgresql = new PGSimpleDataSource();
            postgresql.setURL(jdbcUrl(url));
            return postgresql;
        }
        return new MariaDbDataSource(jdbcUrl(url));
    }

    private static RedissonClient redisson(URI locks, Duration ttl) {
        Config config = new Config();
        config.setLockWatchdogTimeout(ttl.toMillis());
        String database = locks.getPath().replace("/", "");
        config.useSingleServer()
                .setAddress("redis://" + locks.getAuthority())
                .setDatabase(database.isEmpty() ? 0 : Integer.parseInt(database));
        return Redisson.create(config);
    }
}
