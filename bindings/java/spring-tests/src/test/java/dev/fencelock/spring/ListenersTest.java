package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;

import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.Callable;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** A locked call in a listener commits its own transaction, even if other transactional calls came first. */
@NeedsPostgresql
class ListenersTest {
    private static Database database;
    private static App jdbc;
    private static App jpa;

    enum Access {
        JDBC,
        JPA;

        App app() {
            return this == JDBC ? jdbc : jpa;
        }

        int sell() {
            if (this == JDBC) {
                return jdbc.bean(Shop.class).sell();
            }
            EntityManager entities =
                    SharedEntityManagerCreator.createSharedEntityManager(jpa.bean(EntityManagerFactory.class));
            return entities.find(Product.class, 1).stock--;
        }
    }

    @BeforeAll
    static void start() {
        database = new Database("postgresql");
        Class<?>[] beans = {Shop.class, CallbacksTest.Listener.class};
        jdbc = new App(database).beans(beans).start();
        jpa = new App(database).with(App.JPA).beans(beans).start();
    }

    @BeforeEach
    void reset() {
        database.reset(100);
    }

    @AfterAll
    static void stop() {
        jdbc.close();
        jpa.close();
        database.close();
    }

    /** Ends a transaction that has one listener for each step, and fails if a step does. */
    private static void inListeners(App app, boolean commits, Executable... steps) {
        List<Throwable> errors = new ArrayList<>();
        new TransactionTemplate(app.bean(PlatformTransactionManager.class)).executeWithoutResult(status -> {
            for (Executable step : steps) {
                app.context().publishEvent((Runnable) () -> errors.add(Race.errorOf(step)));
            }
            if (!commits) {
                status.setRollbackOnly();
            }
        });
        assertThat(errors).hasSameSizeAs(steps).containsOnlyNulls();
        assertThat(TransactionSynchronizationManager.getResourceMap()).isEmpty();
    }

    /** Sells in each locked form, and expects another connection to see each sale at once. */
    private static void assertEachSaleCommits(Access access) throws Exception {
        Shop shop = access.app().bean(Shop.class);
        Locks locks = access.app().bean(Locks.class);
        List<Callable<Integer>> sales = Arrays.asList(
                () -> shop.plain(1, access::sell),
                () -> shop.locked(1, access::sell),
                () -> shop.lockedWithoutTransaction(1, () -> shop.transactional(access::sell)),
                () -> locks.inTransaction(Race.NAME, status -> access.sell()));
        for (Callable<Integer> sale : sales) {
            int before = sale.call();
            assertThat(database.stock()).isEqualTo(before - 1);
            assertThat(TransactionSynchronizationManager.isActualTransactionActive())
                    .isFalse();
        }
    }

    @ParameterizedTest
    @EnumSource
    void g11_aCallCommitsAfterARead(Access access) {
        Shop shop = access.app().bean(Shop.class);
        inListeners(access.app(), true, () -> {
            shop.transactional(shop::stock);
            assertEachSaleCommits(access);
        });
    }

    @ParameterizedTest
    @EnumSource
    void g11_aCallCommitsAfterAnEarlierListenersOwnTransaction(Access access) {
        Shop shop = access.app().bean(Shop.class);
        inListeners(access.app(), true, () -> shop.inNewTransaction(shop::stock), () -> assertEachSaleCommits(access));
    }

    @ParameterizedTest
    @EnumSource
    void g11_aCallCommitsAfterARollbackAndARead(Access access) {
        Shop shop = access.app().bean(Shop.class);
        inListeners(access.app(), false, () -> shop.transactional(shop::stock), () -> assertEachSaleCommits(access));
    }

    @ParameterizedTest
    @EnumSource
    void aCallJoinsTheTransactionThatItsListenerBegan(Access access) {
        Shop shop = access.app().bean(Shop.class);
        Callable<Integer> sellAndCount = () -> {
            shop.locked(1, access::sell);
            return database.stock();
        };
        inListeners(access.app(), true, () -> {
            shop.transactional(shop::stock);
            assertThat(shop.inNewTransaction(sellAndCount)).isEqualTo(100);
            assertThat(database.stock()).isEqualTo(99);
        });
    }

    @ParameterizedTest
    @EnumSource
    void g11_requiresNewCommitsThroughAServiceThatHasJoinedTheEndedTransaction(Access access) {
        Shop shop = access.app().bean(Shop.class);
        Callable<Integer> service = () -> {
            shop.lockedWithoutTransaction(1, () -> shop.inNewTransaction(access::sell));
            return database.stock();
        };
        inListeners(
                access.app(),
                true,
                () -> assertThat(shop.transactional(service)).isEqualTo(99));
    }

    @Test
    void anOpenTransactionWithoutSynchronizationIsNotSuspended() {
        DataSourceTransactionManager manager =
                new DataSourceTransactionManager(jdbc.bean(JdbcTemplate.class).getDataSource());
        manager.setTransactionSynchronization(DataSourceTransactionManager.SYNCHRONIZATION_NEVER);
        TransactionTemplate template = new TransactionTemplate(manager);
        template.setPropagationBehavior(TransactionTemplate.PROPAGATION_REQUIRES_NEW);
        Runnable sellAndRollBack = () -> template.executeWithoutResult(status -> {
            jdbc.bean(Locks.class).run(Race.NAME, Access.JDBC::sell);
            status.setRollbackOnly();
        });
        sellAndRollBack.run();
        Shop shop = jdbc.bean(Shop.class);
        inListeners(jdbc, true, () -> shop.transactional(shop::stock), sellAndRollBack::run);
        assertThat(database.stock()).isEqualTo(100);
    }
}
