package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;

import com.zaxxer.hikari.HikariDataSource;
import dev.fencelock.Fencelock;
import dev.fencelock.RustLock;
import jakarta.persistence.EntityManagerFactory;
import java.sql.Connection;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import org.apache.ibatis.session.SqlSessionFactory;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.event.service.spi.EventListenerRegistry;
import org.hibernate.event.spi.EventType;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.boot.test.system.OutputCaptureExtension;

/** The starter and a plain lock leave a service as it was, and the fence adds few statements. */
class FootprintTest {
    private static final String KINDS = "dev.fencelock.spring.Database#kinds";

    @Test
    void aServiceUnderAPlainLockHasTheSameBeansAndListeners() {
        String[] libraries = {App.JPA, App.MYBATIS, App.MONGODB, App.REDIS};
        try (Database database = new Database("postgresql");
                App before = new App(database).with(libraries).withoutStarter().start();
                App after = new App(database).with(libraries).start();
                RustLock held = after.bean(Fencelock.class).acquire(Race.NAME)) {
            assertThat(before.context().containsBean("fencelock")).isFalse();
            assertThat(classesOfBeans(after)).containsExactlyInAnyOrderEntriesOf(classesOfBeans(before));
            assertThat(hooks(after)).isEqualTo(hooks(before)).noneMatch(name -> name.contains("fencelock"));
        }
    }

    private static Map<String, Class<?>> classesOfBeans(App app) {
        Map<String, Class<?>> classes = new TreeMap<>();
        for (String name : app.context().getBeanDefinitionNames()) {
            if (!name.contains("fencelock")) {
                classes.put(name, app.context().getBean(name).getClass());
            }
        }
        return classes;
    }

    private static List<String> hooks(App app) {
        List<Object> hooks = new ArrayList<>(
                app.bean(SqlSessionFactory.class).getConfiguration().getInterceptors());
        SessionFactoryImplementor hibernate =
                app.bean(EntityManagerFactory.class).unwrap(SessionFactoryImplementor.class);
        hooks.add(hibernate.getCache());
        EventListenerRegistry registry = hibernate.getServiceRegistry().getService(EventListenerRegistry.class);
        for (EventType<?> type : EventType.values()) {
            registry.getEventListenerGroup(type).listeners().forEach(hooks::add);
        }
        return hooks.stream().map(hook -> hook.getClass().getName()).toList();
    }

    /** Spring Cloud's refresh skips a Hikari pool by the name of its class. */
    @Test
    void thePoolAndItsConnectionsAreTheOriginals() throws Exception {
        try (Database database = new Database("postgresql");
                App app = new App(database).start()) {
            HikariDataSource pool = app.bean(HikariDataSource.class);
            assertThat(pool).isExactlyInstanceOf(HikariDataSource.class);
            Connection connection = pool.getConnection();
            Connection ofDriver = connection.unwrap(Connection.class);
            Statement statement = connection.createStatement();
            assertThat(statement.executeQuery("SELECT 1").getStatement()).isSameAs(statement);
            pool.evictConnection(connection);
            Race.await("the eviction", () -> Race.errorOf(ofDriver::createStatement) != null);
        }
    }

    @ParameterizedTest
    @MethodSource(KINDS)
    void aPlainLockNeedsNoTableAndAddsNoStatement(String kind) throws Exception {
        try (Database database = new Database(kind);
                App app = new App(database).beans(Shop.class, Statements.class).start()) {
            database.run("DROP TABLE fencelock_fence");
            Shop shop = app.bean(Shop.class);
            Statements sent = app.bean(Statements.class);
            assertThat(sent.of(() -> shop.lockedWithoutTransaction(1, shop::stock)))
                    .containsExactly("executeQuery");
            assertThat(sent.of(() -> shop.plain(1, shop::sell)))
                    .isEqualTo(sent.of(() -> shop.transactional(shop::sell)));
            assertThat(sent.of(() -> shop.transactional(() -> shop.stock() + shop.plain(1, shop::sell))))
                    .isEqualTo(sent.of(() -> shop.transactional(() -> shop.stock() + shop.sell())));
        }
    }

    @Test
    void theFenceAddsALimitAWriteAndACheck() throws Exception {
        assertFenceAdds("postgresql", 3);
    }

    @Test
    @Tag("slow")
    void mySqlNeedsTwoStatementsToLimitItsWaitAndMariaDbNone() throws Exception {
        assertFenceAdds("mariadb", 2);
        assertFenceAdds("mysql", 4);
    }

    private static void assertFenceAdds(String kind, int added) throws Exception {
        try (Database database = new Database(kind);
                App app = new App(database).beans(Shop.class, Statements.class).start()) {
            Shop shop = app.bean(Shop.class);
            Statements sent = app.bean(Statements.class);
            int expected = sent.of(() -> shop.transactional(shop::sell)).size() + added;
            assertThat(sent.of(() -> shop.locked(1, shop::sell))).hasSize(expected);
            assertThat(sent.of(() -> shop.locked(1, () -> shop.locked(1, shop::sell))))
                    .hasSize(expected);
        }
    }

    @Test
    @ExtendWith(OutputCaptureExtension.class)
    void aMethodThatJoinsATransactionWarnsOnce(CapturedOutput output) throws Exception {
        try (Database database = new Database("h2");
                App app = new App(database)
                        .beans(Shop.class)
                        .set("logging.level.dev.fencelock.spring=warn")
                        .start()) {
            Shop shop = app.bean(Shop.class);
            shop.plain(1, () -> shop.plain(1, shop::sell));
            assertThat(output).doesNotContain("joins");
            shop.transactional(() -> shop.plain(1, shop::sell) + shop.plain(2, shop::sell));
            assertThat(output).containsOnlyOnce("Shop.plain(long, Callable) joins an open transaction");
            assertThat(output).contains("can deadlock", "in every caller");
        }
    }
}
