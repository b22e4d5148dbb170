package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertEquals;

import dev.fencelock.FencedConnection;
import dev.fencelock.InvalidArgumentException;
import dev.fencelock.LockInfo;
import dev.fencelock.UnsupportedException;
import jakarta.transaction.Status;
import jakarta.transaction.UserTransaction;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.util.concurrent.Callable;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.aop.support.AopUtils;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Primary;
import org.springframework.jdbc.core.namedparam.NamedParameterJdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.ReactiveTransactionManager;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.annotation.TransactionManagementConfigurer;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.jta.JtaTransactionManager;

/** Databases that the fence can't reach: the errors, {@code fencelock.unfenced} and {@code fence = false}. */
class HiddenDatabasesTest {
    private static final String NO_FENCE = "@Locked(fence = false)";

    private static Database database;

    @BeforeAll
    static void createDatabase() {
        database = new Database("h2");
    }

    @AfterAll
    static void dropDatabase() {
        database.close();
    }

    static class Unfenced {
        @Locked(value = Race.NAME, fence = false)
        @Transactional
        public <T> T locked(Callable<T> body) throws Exception {
            return body.call();
        }
    }

    private static App app(Class<?>... beans) {
        database.reset(100);
        return new App(database).beans(Unfenced.class).beans(beans);
    }

    private static void runFenced(App app) {
        app.bean(Locks.class).runInTransaction(Race.NAME, status -> {});
    }

    static class OwnTemplate {
        @Bean
        NamedParameterJdbcTemplate hidden() {
            return new NamedParameterJdbcTemplate(database.source());
        }
    }

    static class OwnManager {
        @Bean
        PlatformTransactionManager hidden() {
            return new DataSourceTransactionManager(database.source());
        }
    }

    static final class FinalSource extends DriverManagerDataSource {
        FinalSource() {
            super(database.url);
        }
    }

    static class DeclaredFinal {
        @Bean
        FinalSource hidden() {
            return new FinalSource();
        }
    }

    static class Reactive {
        @Bean
        ReactiveTransactionManager hidden() {
            return (ReactiveTransactionManager)
                    Proxy.newProxyInstance(
                            Reactive.class.getClassLoader(),
                            new Class<?>[] {ReactiveTransactionManager.class},
                            (self, method, arguments) -> method.invoke(this, arguments));
        }

        @Bean
        @Primary
        PlatformTransactionManager manager(DataSource source) {
            return new DataSourceTransactionManager(source);
        }
    }

    @ParameterizedTest
    @Tag("slow")
    @ValueSource(classes = {OwnTemplate.class, OwnManager.class, DeclaredFinal.class, Reactive.class})
    void g11_aBeanThatBypassesTheFenceStopsFencedLocksUnlessItIsListed(Class<?> beans) throws Exception {
        try (App app = app(beans).start()) {
            String[] parts = {"the bean hidden ", NO_FENCE, "fencelock.unfenced"};
            Checks.fails(UnsupportedException.class, () -> runFenced(app), parts);
            assertEquals("done", app.bean(Unfenced.class).locked(() -> "done"));
        }
        try (App app = app(beans).set("fencelock.unfenced=hidden").start()) {
            runFenced(app);
        }
    }

    @Test
    void g11_withAFencedMethodSuchABeanStopsTheStart() {
        Checks.fails(InvalidArgumentException.class, app(OwnTemplate.class, Shop.class)::start, "the bean hidden ");
    }

    static class OwnConfigurer implements TransactionManagementConfigurer {
        @Override
        public TransactionManager annotationDrivenTransactionManager() {
            return new DataSourceTransactionManager(database.source());
        }
    }

    @Test
    @Tag("slow")
    void g11_aConfigurersManagerOnItsOwnDataSourceStopsTheStart() {
        Checks.fails(InvalidArgumentException.class, app(OwnConfigurer.class, Shop.class)::start, "a DataSource bean");
    }

    @Test
    @Tag("slow")
    void g11_aLazyBeanThatLockedWorkCreatesIsRejected() {
        try (App app = app(OwnTemplate.class).set("spring.main.lazy-initialization=true").start()) {
            Executable work =
                    () -> app.bean(Locks.class).runInTransaction("a", status -> app.context().getBean("hidden"));
            assertThat(Race.errorOf(work))
                    .hasRootCauseInstanceOf(UnsupportedException.class)
                    .hasMessageContaining("the bean hidden ");
        }
    }

    @Test
    @Tag("slow")
    void g11_aRegisteredDataSourceIsRejectedUnlessItIsWrapped() {
        try (App app = registering(database.source()).start()) {
            Checks.fails(UnsupportedException.class, () -> runFenced(app), "the bean registered has no proxy");
        }
        try (App app = registering(FencedConnection.wrap(database.source())).start()) {
            runFenced(app);
            assertEquals(1, database.fences());
        }
    }

    private static App registering(DataSource source) {
        return app().customize(
                        builder ->
                                builder.initializers(
                                        context -> context.getBeanFactory().registerSingleton("registered", source)));
    }

    @Test
    void anUnfencedNameMustBeABean() {
        Checks.fails(RuntimeException.class, app().set("fencelock.unfenced=audit")::start, "'audit'", "No bean");
    }

    @Test
    @Tag("slow")
    void aListedDataSourceHasNoFence() throws Exception {
        try (App app = app(Shop.class).set("fencelock.unfenced=dataSource").start()) {
            Shop shop = app.bean(Shop.class);
            shop.locked(1, shop::sell);
            assertEquals(99, database.stock());
            assertEquals(0, database.fences());
        }
    }

    /** Stands in for a JTA provider. Its transactions have no resources. */
    static class Jta {
        @Bean
        JtaTransactionManager manager() {
            int[] status = {Status.STATUS_NO_TRANSACTION};
            InvocationHandler handler =
                    (self, method, arguments) -> {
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

    @Test
    @Tag("slow")
    void g11_jtaNeedsALockWithoutAFence() throws Exception {
        try (App app = app(Jta.class).start()) {
            Checks.fails(UnsupportedException.class, () -> runFenced(app), "uses JTA", NO_FENCE);
            LockInfo inside = app.bean(Unfenced.class).locked(() -> app.other().inspect(Race.NAME));
            assertEquals(LockInfo.State.HELD, inside.state());
        }
    }

    /** Makes H2 call itself Oracle. */
    static class Oracle {
        @Bean
        DataSource source() {
            return disguise(DataSource.class, database.source());
        }

        private static <T> T disguise(Class<T> type, Object target) {
            InvocationHandler handler =
                    (self, method, arguments) -> {
                        Object result = AopUtils.invokeJoinpointUsingReflection(target, method, arguments);
                        if (result instanceof Connection || result instanceof DatabaseMetaData) {
                            return disguise(method.getReturnType(), result);
                        }
                        return method.getName().equals("getDatabaseProductName") ? "Oracle" : result;
                    };
            return type.cast(Proxy.newProxyInstance(Oracle.class.getClassLoader(), new Class<?>[] {type}, handler));
        }
    }

    @Test
    void g11_anUnknownDatabaseNeedsALockWithoutAFence() throws Exception {
        try (App app = app(Oracle.class, Shop.class).start()) {
            Shop shop = app.bean(Shop.class);
            Checks.fails(UnsupportedException.class, () -> shop.locked(1, shop::sell), "oracle", NO_FENCE);
            Checks.fails(UnsupportedException.class, () -> shop.lockedWithoutTransaction(1, shop::sell), NO_FENCE);
            assertEquals(100, app.bean(Unfenced.class).locked(shop::sell));
            assertEquals(99, database.stock());
        }
    }
}
