package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;

import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.function.BooleanSupplier;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.boot.test.system.OutputCaptureExtension;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** A lock leaves the entities of its caller alone. */
@NeedsPostgresql
class JpaTest {
    private static Database database;
    private static App app;

    private final Shop shop = app.bean(Shop.class);
    private final EntityManagerFactory factory = app.bean(EntityManagerFactory.class);
    private final EntityManager entities = SharedEntityManagerCreator.createSharedEntityManager(factory);

    @BeforeAll
    static void start() {
        database = new Database("postgresql");
        app = new App(database).with(App.JPA).beans(Shop.class, Stock.class, Statements.class);
        app.set("logging.level.dev.fencelock.spring=warn").start();
    }

    @AfterAll
    static void stop() {
        app.close();
        database.close();
    }

    /** Does the same as open-in-view. */
    private void inRequest(Callable<?> work) throws Exception {
        EntityManager manager = factory.createEntityManager();
        TransactionSynchronizationManager.bindResource(factory, new EntityManagerHolder(manager));
        try {
            work.call();
        } finally {
            TransactionSynchronizationManager.unbindResource(factory);
            manager.close();
        }
    }

    @Test
    void anImportCanSaveEntitiesWithItsOwnIds() throws Exception {
        Product imported = new Product();
        imported.id = 1;
        imported.stock = 7;
        shop.plain(1, () -> entities.merge(imported));
        assertThat(database.stock()).isEqualTo(7);
        imported.stock = 8;
        shop.locked(1, () -> entities.merge(imported));
        assertThat(database.stock()).isEqualTo(8);
    }

    @Test
    void aPlainLockDoesNotReloadEntities() throws Exception {
        Callable<List<String>> work = () -> {
            entities.find(Product.class, 1);
            return app.bean(Statements.class).of(() -> shop.lockedWithoutTransaction(1, () -> null));
        };
        assertThat(shop.transactional(work)).isEmpty();
    }

    /** Each method warns only once, so no other test may call these. */
    static class Stock {
        @Locked("stock")
        @Transactional
        public void inTransaction(Runnable body) {
            body.run();
        }

        @Locked("stock")
        public void withoutTransaction() {}

        @Locked("stock")
        public void joined() {}
    }

    @Test
    @ExtendWith(OutputCaptureExtension.class)
    void aPlainLockWarnsOnceAboutEntitiesFromBeforeTheLock(CapturedOutput output) throws Exception {
        Stock stock = app.bean(Stock.class);
        inRequest(Executors.callable(() -> stock.inTransaction(() -> {
            entities.find(Product.class, 1);
            stock.joined();
        })));
        assertThat(output).doesNotContain("JPA entities");

        for (int i = 0; i < 2; i++) {
            inRequest(Executors.callable(() -> {
                entities.find(Product.class, 1);
                stock.inTransaction(() -> {});
                stock.withoutTransaction();
            }));
            shop.transactional(Executors.callable(() -> {
                entities.find(Product.class, 1);
                stock.joined();
            }));
        }
        for (String method : new String[] {"inTransaction(Runnable)", "withoutTransaction()", "joined()"}) {
            assertThat(output).containsOnlyOnce(method + " runs with JPA entities from before the lock");
        }
    }

    @Test
    void g11_aRequestIsFenced() {
        Checks.sellsOnce(app, database, () -> inRequest(() -> shop.locked(1, shop::sell)));
    }

    @Test
    @ExtendWith(OutputCaptureExtension.class)
    void aLongWaitAtTheRowKeepsTheEntitiesOfARequestAttached(CapturedOutput output) {
        database.reset(100);
        Callable<Object> request = () -> {
            Product earlier = entities.find(Product.class, 2);
            return shop.locked(1, () -> earlier.stock = 5);
        };
        // After each wait of a second, a call without entities would roll back and begin again.
        Set<Integer> waits = new HashSet<>();
        BooleanSupplier waitsAgain = () -> {
            waits.add(database.number("SELECT coalesce(max(hashtext(query_start::text)), 0) FROM pg_stat_activity"
                    + " WHERE datname = current_database() AND wait_event_type = 'Lock'"));
            waits.remove(0);
            return waits.size() > 1;
        };
        Race race = Race.run(app, waitsAgain, () -> shop.locked(1, shop::sell), () -> inRequest(request));
        assertThat(race).hasToString("A: ok; B: ok");
        assertThat(database.number("SELECT stock FROM product WHERE id = 2")).isEqualTo(5);
        assertThat(output).containsOnlyOnce("JPA entities from before the lock");
    }
}
