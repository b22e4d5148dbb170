import com.zaxxer.hikari.HikariDataSource;
import java.net.URI;
import java.util.concurrent.locks.Lock;
import javax.sql.DataSource;

/** The parts that several libraries share. */
final class Operations {
    private Operations() {}

    static Driver.Operation cycle(Lock lock) {
        return around(lock, () -> {});
    }

    static Driver.Operation around(Lock lock, Driver.Operation body) {
        return () -> {
            lock.lock();
            body.run();
            lock.unlock();
        };
    }

    /** Returns a pool that connects at its first use. */
    static DataSource pool(String database) {
        URI url = URI.create(database);
        String[] login = url.getUserInfo().split(":");
        HikariDataSource pool = new HikariDataSource();
        pool.setJdbcUrl("jdbc:postgresql://" + url.getHost() + ":" + url.getPort() + url.getPath());
        pool.setUsername(login[0]);
        pool.setPassword(login.length > 1 ? login[1] : null);
        // A larger pool would still be connecting during the measurement.
        pool.setMaximumPoolSize(1);
        return pool;
    }
}
