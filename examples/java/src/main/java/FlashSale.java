import dev.fencelock.Fencelock;
import dev.fencelock.NamedLock;
import dev.fencelock.jdbc.Fence;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.time.Duration;
import java.util.Collections;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import javax.sql.DataSource;
import org.sqlite.SQLiteDataSource;

/** Eight workers sell out a product in SQLite. FENCELOCK_URL says where the lock is kept. */
public class FlashSale {
    private static final int STOCK = 100;
    private static final int WORKERS = 8;

    /** Returns false if the product is sold out. */
    private static boolean sellOneUnit(Connection connection) throws SQLException {
        try (Statement statement = connection.createStatement();
                ResultSet row = statement.executeQuery("SELECT stock FROM product WHERE id = 123")) {
            row.next();
            int stock = row.getInt("stock");
            if (stock == 0) {
                return false;
            }
            statement.executeUpdate("UPDATE product SET stock = " + (stock - 1) + " WHERE id = 123");
            return true;
        }
    }

    /** Returns the number of units that this worker has sold. */
    private static int sellUntilSoldOut(NamedLock lock, DataSource database) throws SQLException {
        int sold = 0;
        // Acquires the lock, begins a transaction, commits it, and only then releases the lock.
        while (lock.inTransaction(database, Duration.ofSeconds(30), FlashSale::sellOneUnit)) {
            sold++;
        }
        return sold;
    }

    private static DataSource createDatabase(Path file) throws SQLException {
        SQLiteDataSource database = new SQLiteDataSource();
        database.setUrl("jdbc:sqlite:" + file);
        try (Connection connection = database.getConnection();
                Statement statement = connection.createStatement()) {
            statement.execute(Fence.createTable("sqlite")); // inTransaction needs this table
            statement.execute("CREATE TABLE product (id integer PRIMARY KEY, stock integer NOT NULL)");
            statement.execute("INSERT INTO product VALUES (123, " + STOCK + ")");
        }
        return database;
    }

    public static void main(String[] arguments) throws Exception {
        Path file = Files.createTempFile("shop", ".db");
        int sold = 0;
        try (Fencelock client = Fencelock.connect();
                ExecutorService pool = Executors.newVirtualThreadPerTaskExecutor()) {
            DataSource database = createDatabase(file);
            NamedLock lock = client.lock("product/123");
            Callable<Integer> worker = () -> sellUntilSoldOut(lock, database);
            for (Future<Integer> count : pool.invokeAll(Collections.nCopies(WORKERS, worker))) {
                sold += count.get();
            }
        } finally {
            Files.delete(file);
        }
        System.out.println("sold " + sold + " of " + STOCK + " units");
        System.exit(sold == STOCK ? 0 : 1);
    }
}
