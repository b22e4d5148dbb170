package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.alibaba.druid.pool.DruidDataSource;
import com.zaxxer.hikari.HikariDataSource;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.concurrent.Callable;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.apache.commons.dbcp2.BasicDataSource;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.jdbc.metadata.CompositeDataSourcePoolMetadataProvider;
import org.springframework.boot.jdbc.metadata.DataSourcePoolMetadataProvider;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Scope;
import org.springframework.context.annotation.ScopedProxyMode;
import org.springframework.dao.DataAccessException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;
import org.springframework.jdbc.datasource.embedded.EmbeddedDatabase;
import org.springframework.jdbc.datasource.embedded.EmbeddedDatabaseBuilder;
import org.springframework.jdbc.datasource.embedded.EmbeddedDatabaseType;

/** Pools and wrappers: each is fenced under a lock, and works as before without one. */
@NeedsPostgresql
class DataSourcesTest {
    private static Database database;

    @BeforeAll
    static void createDatabase() {
        database = new Database("postgresql");
    }

    /** This fails if a pool has stayed open. */
    @AfterAll
    static void dropDatabase() {
        database.close();
    }

    private static App app(Class<?>... beans) {
        database.reset(100);
        return new App(database).beans(Shop.class).beans(beans);
    }

    private static void assertRollsBackWithoutALock(App app) {
        database.reset(100);
        Shop shop = app.bean(Shop.class);
        Callable<Object> failing = () -> {
            shop.sell();
            throw new IllegalStateException("no paper for the invoice");
        };
        assertThrows(IllegalStateException.class, () -> shop.transactional(failing));
        assertEquals(100, database.stock());
        assertEquals(0, database.fences());
    }

    static Stream<Class<?>> pools() {
        Class<?> tomcat = org.apache.tomcat.jdbc.pool.DataSource.class;
        return Stream.of(HikariDataSource.class, tomcat, BasicDataSource.class).limit(Database.QUICK ? 1 : 3);
    }

    @ParameterizedTest
    @MethodSource("pools")
    void aPoolKeepsItsClassItsPropertiesAndItsMetrics(Class<? extends DataSource> type) throws Exception {
        App prepared = app().set("spring.datasource.tomcat.max-active=8", "spring.datasource.dbcp2.max-total=8");
        try (App app = prepared.set("spring.datasource.type=" + type.getName()).start()) {
            DataSource pool = app.bean(type);
            DataSourcePoolMetadataProvider metrics = new CompositeDataSourcePoolMetadataProvider(app.context()
                    .getBeansOfType(DataSourcePoolMetadataProvider.class)
                    .values());
            try (Connection connection = pool.getConnection()) {
                assertTrue(connection.isValid(0));
                assertEquals(8, metrics.getDataSourcePoolMetadata(pool).getMax());
                assertEquals(1, metrics.getDataSourcePoolMetadata(pool).getActive());
                assertEquals(
                        1,
                        metrics.getDataSourcePoolMetadata(Checks.traced(pool)).getActive());
            }
            assertRollsBackWithoutALock(app);
            Checks.sellsOnce(app, database);
        }
    }

    /** Has a scoped proxy, as with Spring Cloud's {@code @RefreshScope}. */
    static class Scoped {
        @Bean
        @Scope(value = "singleton", proxyMode = ScopedProxyMode.TARGET_CLASS)
        @ConfigurationProperties("shop.source")
        DriverManagerDataSource source() {
            return new DriverManagerDataSource();
        }
    }

    static class Tracing implements BeanPostProcessor {
        @Override
        public Object postProcessAfterInitialization(Object bean, String name) {
            return bean instanceof DataSource source ? Checks.traced(source) : bean;
        }
    }

    static class TransactionAware {
        @Bean
        DataSource source() {
            return new TransactionAwareDataSourceProxy(database.source());
        }
    }

    @ParameterizedTest
    @Tag("slow")
    @ValueSource(classes = {Scoped.class, Tracing.class, TransactionAware.class})
    void g11_eachKindOfBeanIsFenced(Class<?> beans) {
        App prepared = app(beans).set("shop.source.url=" + database.url);
        try (App app = prepared.start()) {
            assertRollsBackWithoutALock(app);
            Checks.sellsOnce(app, database);
        }
    }

    /** jOOQ takes its connections this way. */
    @Test
    @Tag("slow")
    void g11_aTransactionAwareProxyOfTheBeanIsFenced() {
        try (App app = app().start()) {
            Shop shop = app.bean(Shop.class);
            Shop aware = new Shop(new JdbcTemplate(new TransactionAwareDataSourceProxy(app.bean(DataSource.class))));
            Checks.sellsOnce(app, database, () -> shop.locked(1, aware::sell));
        }
    }

    static class Embedded {
        @Bean(destroyMethod = "shutdown")
        EmbeddedDatabase source() {
            return new EmbeddedDatabaseBuilder()
                    .setType(EmbeddedDatabaseType.H2)
                    .generateUniqueName(true)
                    .build();
        }
    }

    @Test
    @Tag("slow")
    void anEmbeddedDatabaseIsFenced() throws Exception {
        try (App app = app(Embedded.class).start()) {
            assertSame(app.bean(DataSource.class), app.bean(EmbeddedDatabase.class));
            Shop shop = app.bean(Shop.class);
            assertEquals(1, shop.locked(1, shop::fences));
        }
    }

    // Druid.

    static class WithWall {
        @Bean
        DruidDataSource source(@Value("${spring.datasource.url}") String url) throws SQLException {
            DruidDataSource pool = new DruidDataSource();
            pool.setUrl(url);
            pool.setFilters("stat,wall");
            pool.setDefaultTransactionIsolation(Connection.TRANSACTION_READ_COMMITTED);
            return pool;
        }
    }

    @ParameterizedTest
    @Tag("slow")
    @ValueSource(strings = {"postgresql", "mariadb", "mysql"})
    void druidsWallLetsTheFencePass(String kind) throws Exception {
        try (Database own = new Database(kind);
                App app = new App(own)
                        .beans(Shop.class, WithWall.class)
                        .set("fencelock.evict-stale=true")
                        .start()) {
            Shop shop = app.bean(Shop.class);
            DruidDataSource pool = app.bean(DruidDataSource.class);
            pool.getConnection().close();
            assertThrows(
                    DataAccessException.class,
                    () -> app.bean(JdbcTemplate.class).execute("SAVEPOINT a"));

            shop.lockedWithoutTransaction(1, shop::sell);
            shop.locked(1, () -> shop.inNewTransaction(shop::sell));
            shop.transactional(() -> shop.stock() + shop.locked(1, shop::sell));
            assertEquals(97, own.stock());

            // Druid must roll back a transaction in which only the fence has run.
            own.reset(1);
            assertThrows(ArithmeticException.class, () -> shop.locked(1, () -> Math.negateExact(Long.MIN_VALUE)));
            assertEquals(0, own.fences());

            Callable<Integer> frozen = () -> {
                app.other().forceRelease(Race.NAME);
                assertNull(Race.spawn(() -> shop.locked(1, shop::sell)).join());
                return 0;
            };
            assertThrows(RuntimeException.class, () -> shop.locked(1, frozen));
            assertEquals(1, own.sold());
            assertEquals(1, pool.getDiscardCount());
            assertEquals(0, pool.getActiveCount());
        }
    }
}
