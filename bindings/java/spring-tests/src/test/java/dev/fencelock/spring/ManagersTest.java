package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;

import dev.fencelock.FencelockException;
import dev.fencelock.LockInfo;
import dev.fencelock.UnfencedException;
import dev.fencelock.UnsupportedException;
import jakarta.persistence.EntityManagerFactory;
import jakarta.transaction.Status;
import jakarta.transaction.UserTransaction;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import javax.sql.DataSource;
import org.hibernate.SessionFactory;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.aop.Advisor;
import org.springframework.aop.support.AopUtils;
import org.springframework.aop.support.NameMatchMethodPointcutAdvisor;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.annotation.Qualifier;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Primary;
import org.springframework.core.PriorityOrdered;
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
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Transaction managers and routes: each set-up is fenced, or its error names the cure. */
@NeedsPostgresql
class ManagersTest {
    private static Database database;
    private static Database east;

    @BeforeAll
    static void createDatabase() {
        database = new Database("postgresql");
        east = new Database("postgresql");
    }

    @AfterAll
    static void dropDatabase() {
        database.close();
        east.close();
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
            NameMatchMethodPointcutAdvisor advisor = new NameMatchMethodPointcutAdvisor(
                    new TransactionInterceptor(manager, new MatchAlwaysTransactionAttributeSource()));
            advisor.setMappedName("saveOrder*");
            return advisor;
        }
    }

    static class WithConfigurer implements TransactionManagementConfigurer {
        @Autowired
        DataSource source;

        @Override
        public TransactionManager annotationDrivenTransactionManager() {
            return new DataSourceTransactionManager(source);
        }
    }

    static class WithConfigurerAndBean implements TransactionManagementConfigurer {
        @Autowired
        PlatformTransactionManager manager;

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
            return east.source();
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
    @ValueSource(classes = {WithAdvisor.class, WithConfigurer.class, WithConfigurerAndBean.class})
    void g11_eachWayToSetAManagerIsFenced(Class<?> beans) {
        try (App app = app(beans).start()) {
            Checks.sellsOnce(app, database);
        }
    }

    @Test
    void g11_aChainIsFencedAndKeepsTheLockUntilItsLastCommit() throws Exception {
        try (App app = app(WithChain.class).start()) {
            east.reset(1);
            database.reset(1);
            Shop shop = app.bean(Shop.class);
            Executable buy = () -> shop.locked(1, shop::sell);
            Race race = Race.run(app, () -> database.hasWaiter() || east.hasWaiter(), buy, buy);
            assertEquals("A: ok; B: ok", race.toString());
            assertEquals(1, database.sold());
            assertEquals(1, database.fences());
            assertEquals(1, east.fences());

            TransactionSynchronization afterFirstCommit = new TransactionSynchronization() {
                @Override
                public void afterCommit() {
                    assertEquals(
                            LockInfo.State.HELD, app.other().inspect(Race.NAME).state());
                }
            };
            Runnable body = () -> TransactionSynchronizationManager.registerSynchronization(afterFirstCommit);
            shop.plain(1, Executors.callable(body));
        }
    }

    @Test
    void g11_theManagerForJpaDoesNotCommitAfterAJoinedCallHasLostItsFence() {
        try (App app = new App(database).with(App.JPA).beans(Shop.class).start()) {
            database.reset(1);
            Shop shop = app.bean(Shop.class);
            Callable<Object> ended = () -> {
                app.bean(JdbcTemplate.class).execute("ROLLBACK");
                shop.sell();
                throw new IllegalStateException("no paper for the invoice");
            };
            Callable<Object> caller = () -> Race.errorOf(() -> shop.fencedWithoutTransaction(1, ended));
            Checks.fails(UnfencedException.class, () -> shop.transactional(caller));
            assertEquals(0, database.sold());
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

    @ParameterizedTest
    @Tag("slow")
    @ValueSource(strings = {"postgresql", "mysql"})
    void g11_aPoolWithoutAutoCommitIsFenced(String kind) throws Exception {
        try (Database own = new Database(kind);
                App app = new App(own)
                        .beans(Shop.class)
                        .set("spring.datasource.hikari.auto-commit=false")
                        .start()) {
            Checks.sellsOnce(app, own);
        }
    }

    // Routes.

    private static final ThreadLocal<String> ROUTE = new ThreadLocal<>();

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
            setTargetDataSources(Map.of(key, other));
            afterPropertiesSet();
        }

        @Override
        protected Object determineCurrentLookupKey() {
            return ROUTE.get();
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
    void g11_aLazyRouteIsOnlyFencedIfItIsChosenBeforeTheCall(Class<?> beans) throws Exception {
        east.reset(100);
        try (App app = app(beans).start()) {
            Shop shop = app.bean(Shop.class);
            Checks.fails(UnsupportedException.class, () -> shop.locked(1, shop::sell), "allow-lazy-routing");
            shop.plain(1, () -> inEast(shop::sell));
            assertEquals(1, east.sold());
        }
        try (App app = app(beans).set("fencelock.jdbc.allow-lazy-routing=true").start()) {
            Shop shop = app.bean(Shop.class);
            Checks.sellsOnce(app, east, () -> inEast(() -> shop.locked(1, shop::sell)));
            assertEquals(0, database.fences());

            // The outer transaction holds the row in one database, and the inner one in the other.
            east.reset(1);
            shop.locked(1, () -> inEast(() -> shop.inNewTransaction(() -> shop.locked(1, shop::sell))));
            assertEquals(1, east.fences());
            assertEquals(1, database.fences());
        }
    }

    @Test
    @Tag("slow")
    void g11_aReplicaOnlyAllowsAPlainLock() throws Exception {
        String url = Database.url("postgresql_replica", database.name);
        JdbcTemplate replica = new JdbcTemplate(new DriverManagerDataSource(url));
        Race.await("the replica's tables", () -> Race.errorOf(() -> replica.execute("TABLE product")) == null);
        try (App app = app().set("spring.datasource.url=" + url).start()) {
            Shop shop = app.bean(Shop.class);
            Checks.fails(FencelockException.class, () -> shop.locked(1, shop::stock), "a replica");
            shop.plain(1, shop::stock);
        }
    }

    // Set-ups without a fence.

    /** Stands in for a JTA provider. Its transactions have no resources. */
    static class Jta {
        @Bean
        JtaTransactionManager manager() {
            int[] status = {Status.STATUS_NO_TRANSACTION};
            InvocationHandler handler = (self, method, arguments) -> {
                if (method.getName().equals("begin")) {
                    status[0] = Status.STATUS_ACTIVE;
                }
                return method.getName().equals("getStatus") ? (Object) status[0] : null;
            };
            Class<?>[] types = {UserTransaction.class};
            return new JtaTransactionManager(
                    (UserTransaction) Proxy.newProxyInstance(Jta.class.getClassLoader(), types, handler));
        }
    }

    /** Makes the database call itself Oracle. */
    static class Oracle {
        @Bean
        DataSource source() {
            return disguise(DataSource.class, database.source());
        }

        private static <T> T disguise(Class<T> type, Object target) {
            InvocationHandler handler = (self, method, arguments) -> {
                Object result = AopUtils.invokeJoinpointUsingReflection(target, method, arguments);
                if (result instanceof Connection || result instanceof DatabaseMetaData) {
                    return disguise(method.getReturnType(), result);
                }
                return method.getName().equals("getDatabaseProductName") ? "Oracle" : result;
            };
            return type.cast(Proxy.newProxyInstance(Oracle.class.getClassLoader(), new Class<?>[] {type}, handler));
        }
    }

    @ParameterizedTest
    @ValueSource(classes = {Jta.class, Oracle.class})
    void g11_jtaAndUnknownDatabasesOnlyAllowAPlainLock(Class<?> beans) throws Exception {
        try (App app = app(beans).start()) {
            Shop shop = app.bean(Shop.class);
            Checks.fails(UnsupportedException.class, () -> shop.locked(1, shop::sell), "fence");
            assertEquals(100, shop.plain(1, shop::sell));
            assertEquals(99, database.stock());
        }
    }
}
