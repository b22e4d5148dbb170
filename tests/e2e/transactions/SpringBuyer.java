import dev.fencelock.spring.Locked;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import javax.sql.DataSource;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.annotation.Transactional;

/** The Spring Boot application in which a Java buyer makes the purchases of the way "spring". */
@EnableAutoConfiguration
class SpringBuyer {
    /** Reads the stock, sells a unit, and returns the stock that it has read. */
    interface Purchase {
        int run(Connection connection) throws Exception;
    }

    private final DataSource pool;

    SpringBuyer(DataSource pool) {
        this.pool = pool;
    }

    static SpringBuyer start(String locks, String jdbcUrl, Duration ttl) throws SQLException {
        var context =
                SpringApplication.run(
                        SpringBuyer.class,
                        "--fencelock.url=" + locks,
                        "--fencelock.ttl=" + ttl,
                        "--spring.datasource.url=" + jdbcUrl,
                        "--spring.datasource.hikari.maximum-pool-size=1",
                        "--spring.main.banner-mode=off");
        context.getBean(DataSource.class).getConnection().close(); // starts the pool before any lock is held
        return context.getBean(SpringBuyer.class);
    }

    @Locked(value = "#{#product}", fence = true)
    @Transactional(rollbackFor = Exception.class)
    public int buy(String product, Purchase purchase) throws Exception {
        return purchase.run(DataSourceUtils.getConnection(pool));
    }
}
