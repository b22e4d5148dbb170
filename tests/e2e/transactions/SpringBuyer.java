import dev.fencelock.spring.Locked;
import dev.fencelock.spring.Locks;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import javax.sql.DataSource;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceUtils;
import org.springframework.transaction.annotation.Transactional;
import shop.GroupCommit;

/** The Spring Boot application in which a Java buyer makes the purchases of Spring's ways. */
@EnableAutoConfiguration
class SpringBuyer {
    /** Reads the stock, sells a unit, and returns the stock that it has read. */
    interface Purchase {
        int run(Connection connection) throws Exception;
    }

    /** Does the same for several orders. */
    interface Purchases {
        List<Integer> run(Connection connection, int orders) throws SQLException;
    }

    private final DataSource pool;
    private final Locks locks;

    SpringBuyer(DataSource pool, Locks locks) {
        this.locks = locks;
        this.pool = pool;
    }

    static SpringBuyer start(String locks, String jdbcUrl, Duration ttl) throws SQLException {
        var context = SpringApplication.run(
                SpringBuyer.class,
                "--fencelock.url=" + locks,
                "--fencelock.ttl=" + ttl,
                "--spring.datasource.url=" + jdbcUrl,
                "--spring.datasource.hikari.maximum-pool-size=1",
                "--spring.main.banner-mode=off");
        context.getBean(DataSource.class).getConnection().close(); // starts the pool before any lock is held
        return context.getBean(SpringBuyer.class);
    }

    public GroupCommit<String, Integer> groupCommit(String product, Purchases purchases) {
        JdbcTemplate shop = new JdbcTemplate(pool);
        return new GroupCommit<>(
                locks, product, orders -> shop.execute((Connection bound) -> purchases.run(bound, orders.size())));
    }

    @Locked(value = "#{#product}", fence = true)
    @Transactional(rollbackFor = Exception.class)
    public int buy(String product, Purchase purchase) throws Exception {
        return purchase.run(DataSourceUtils.getConnection(pool));
    }
}
