package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import dev.fencelock.FencelockException;
import jakarta.persistence.EntityManagerFactory;
import java.util.Collections;
import java.util.concurrent.Callable;
import javax.sql.DataSource;
import org.hibernate.SessionFactory;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.aop.Advisor;
import org.springframework.aop.support.NameMatchMethodPointcutAdvisor;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Primary;
import org.springframework.core.PriorityOrdered;
import org.springframework.dao.DataAccessException;
import org.springframework.data.transaction.ChainedTransactionManager;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.annotation.TransactionManagementConfigurer;
import org.springframework.transaction.interceptor.MatchAlwaysTransactionAttributeSource;
import org.springframework.transaction.interceptor.TransactionInterceptor;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Transaction managers and routes: each set-up is fenced, or its error names the cure. */
class ManagersTest {
    private static Database database;

    @BeforeAll
    static void createDatabase() {
        database = new Database("postgresql");
    }

    @AfterAll
    static void dropDatabase() {
        database.close();
    }

    private static App app(Class<?>... beans) {
        database.reset(100);
        return new App(database).beans(Shop.class).beans(beans);
    }

    // Managers that Spring creates early, or that aren't beans.

    /** Needs the manager before most post-processors exist, as Shiro's filter does. */
    static class EarlyPostProcessor {
        @Bean
        static First first(TransactionTemplate usedByTheRealm) {
            return new First();
        }
    }

    static class First implements BeanPostProcessor, PriorityOrdered {
        @Override
        public int getOrder() {
            return HIGHEST_PRECEDENCE;
        }
    }

    /** Has a manager that needs no post-processor, because it is created before all of them. */
    static class EarlyManager {
        @Bean
        static DataSource source() {
            return database.source();
        }

        @Bean
        static TransactionTemplate template(DataSource source) {
            return new TransactionTemplate(new DataSourceTransactionManager(source));
        }
    }

    static class WithAdvisor {
        @Bean
        Advisor byName(TransactionManager manager) {
            NameMatchMethodPointcutAdvisor advisor =
                    new NameMatchMethodPointcutAdvisor(
                            new TransactionInterceptor(manager, new MatchAlwaysTransactionAttributeSource()));
            advisor.setMappedName("saveOrder*");
            return advisor;
        }
    }

    static class WithConfigurer implements TransactionManagementConfigurer {
        @Autowired DataSource source;

        @Override
        public TransactionManager annotationDrivenTransactionManager() {
            return new DataSourceTransactionManager(source);
        }
    }

    static class WithConfigurerAndBean implements TransactionManagementConfigurer {
        @Autowired PlatformTransactionManager manager;

        @Override
        public TransactionManager annotationDrivenTransactionManager() {
            return manager;
        }
    }

    static class WithChain {
        @Bean
        @Primary
        DataSource source() {
            return database.source();
        }

        @Bean
        DataSource second() {
            return database.source();
        }

        @Bean
        PlatformTransactionManager manager(DataSource source, @Qualifier("second") DataSource second) {
            return new ChainedTransactionManager(
                    new DataSourceTransactionManager(source), new DataSourceTransactionManager(second));
        }
    }

    @Test
    void g11_aManagerThatAPostProcessorNeedsIsFenced() {
        try (App app = app(EarlyPostProcessor.class, EarlyManager.class).start()) {
            Checks.sellsOnce(app, database);
        }
    }

    @ParameterizedTest
    @Tag("slow")
    @ValueSource(classes = {WithAdvisor.class, WithConfigurer.class, WithConfigurerAndBean.class, WithChain.class})
    void g11_eachWayToSetAManagerIsFenced(Class<?> beans) {
        try (App app = app(beans).start()) {
            Checks.sellsOnce(app, database);
        }
    }

    static class WithHibernate {
        @Bean
        PlatformTransactionManager manager(EntityManagerFactory factory, DataSource source) throws Exception {
            String name = "org.springframework.orm." + (App.BOOT < 4 ? "hibernate5" : "jpa.hibernate");
            Class<?> type = Class.forName(name + ".HibernateTransactionManager");
            Object manager = type.getConstructor().newInstance();
            SessionFactory sessions = factory.unwrap(SessionFactory.class);
            type.getMethod("setSessionFactory", SessionFactory.class).invoke(manager, sessions);
            type.getMethod("setDataSource", DataSource.class).invoke(manager, source);
            return (PlatformTransactionManager) manager;
        }
    }

    @Test
    @Tag("slow")
    void g11_hibernatesOwnManagerIsFenced() {
        try (App app = app(WithHibernate.class).with(App.JPA).start()) {
            Checks.sellsOnce(app, database);
        }
    }

    static class Enforcing {
        @Bean
        PlatformTransactionManager manager(DataSource source) {
            DataSourceTransactionManager manager = new DataSourceTransactionManager(source);
            manager.setEnforceReadOnly(true);
            return manager;
        }
    }

    @ParameterizedTest
    @Tag("slow")
    @ValueSource(strings = {"postgresql", "mysql"})
    void g11_anEnforcedReadOnlyTransactionOnAPoolWithoutAutoCommitIsFenced(String kind) throws Exception {
        try (Database own = new Database(kind);
                App app =
                        new App(own)
                                .beans(Shop.class, Enforcing.class)
                                .set("spring.datasource.hikari.auto-commit=false")
                                .start()) {
            Shop shop = app.bean(Shop.class);
            assertEquals(100, shop.lockedAndReadOnly(1, shop::stock));
            assertEquals(1, own.fences());
            assertThrows(DataAccessException.class, () -> shop.lockedAndReadOnly(1, shop::sell));
            Checks.sellsOnce(app, own);
        }
    }

    // Routes.

    private static final ThreadLocal<String> ROUTE = new ThreadLocal<>();
    private static Database east;

    private static <T> T inEast(Callable<T> work) throws Exception {
        ROUTE.set("east");
        try {
            return work.call();
        } finally {
            ROUTE.remove();
        }
    }

    static class Router extends AbstractRoutingDataSource {
        Router(DataSource usual, String key, DataSource other) {
            setDefaultTargetDataSource(usual);
            setTargetDataSources(Collections.singletonMap(key, other));
            afterPropertiesSet();
        }

        @Override
        protected Object determineCurrentLookupKey() {
            return TransactionSynchronizationManager.isCurrentTransactionReadOnly() ? "replica" : ROUTE.get();
        }
    }

    static class LazyRoutes {
        @Bean
        DataSource source() {
            return new LazyConnectionDataSourceProxy(new Router(database.source(), "east", east.source()));
        }
    }

    static class TracedLazyRoutes {
        @Bean
        DataSource source() {
            return Checks.traced(new LazyRoutes().source());
        }
    }

    static class LazyRoutesToBeans {
        @Bean
        DataSource usual() {
            return database.source();
        }

        @Bean
        DataSource other() {
            return east.source();
        }

        @Bean
        Router router(@Qualifier("usual") DataSource usual, @Qualifier("other") DataSource other) {
            return new Router(usual, "east", other);
        }

        @Bean
        @Primary
        DataSource source(Router router) {
            return new LazyConnectionDataSourceProxy(router);
        }
    }

    @ParameterizedTest
    @Tag("slow")
    @ValueSource(classes = {LazyRoutes.class, TracedLazyRoutes.class, LazyRoutesToBeans.class})
    void g11_theFenceFollowsARouteThatTheMethodChooses(Class<?> beans) {
        try (Database second = new Database("postgresql")) {
            east = second;
            try (App app = app(beans).start()) {
                Shop shop = app.bean(Shop.class);
                Checks.sellsOnce(app, east, () -> shop.locked(1, () -> inEast(shop::sell)));
                assertEquals(0, database.fences());

                // The outer transaction holds the row in one database, and the inner one in the other.
                Callable<Integer> both = () -> shop.stock() + inEast(() -> shop.inNewTransaction(shop::sell));
                east.reset(1);
                Race race =
                        Race.run(
                                app,
                                east::hasWaiter,
                                () -> shop.locked(1, both),
                                () -> shop.locked(1, () -> inEast(shop::sell)));
                assertEquals(1, east.sold(), race.toString());
                assertEquals(0, database.sold());
            }
        }
    }

    static class ReadsFromReplica {
        @Bean
        DataSource source() {
            DataSource replica = new DriverManagerDataSource(Database.url("postgresql_replica", database.name));
            return new LazyConnectionDataSourceProxy(new Router(database.source(), "replica", replica));
        }
    }

    @Test
    @Tag("slow")
    void g11_aReadFromAReplicaIsRejected() {
        JdbcTemplate replica =
                new JdbcTemplate(new DriverManagerDataSource(Database.url("postgresql_replica", database.name)));
        Race.await("the replica's tables", () -> Race.errorOf(() -> replica.execute("TABLE product")) == null);
        try (App app = app(ReadsFromReplica.class).start()) {
            Shop shop = app.bean(Shop.class);
            Checks.fails(FencelockException.class, () -> shop.lockedAndReadOnly(1, shop::stock), "a replica");
        }
    }
}
