package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import dev.fencelock.InvalidArgumentException;
import dev.fencelock.LockLostException;
import dev.fencelock.RustLock;
import dev.fencelock.UnfencedException;
import dev.fencelock.carts.Cart;
import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.sql.Connection;
import java.util.Collections;
import java.util.Iterator;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.hibernate.Hibernate;
import org.hibernate.Session;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.autoconfigure.AutoConfigurationPackage;
import org.springframework.dao.DataAccessException;
import org.springframework.dao.DataIntegrityViolationException;
import org.springframework.dao.OptimisticLockingFailureException;
import org.springframework.mock.web.MockHttpServletRequest;
import org.springframework.orm.jpa.SharedEntityManagerCreator;
import org.springframework.orm.jpa.support.OpenEntityManagerInViewInterceptor;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.context.request.ServletWebRequest;
import org.springframework.web.context.request.WebRequest;

/**
 * Tests entities that were read before the lock was acquired. By default, Spring Boot keeps them
 * for the whole request, and so does an outer transaction.
 */
class OpenInViewTest {
    private static Database database;
    private static App app;
    private static EntityManager entities;
    private static Service service;

    @AutoConfigurationPackage(basePackageClasses = Cart.class)
    static class Service {
        @Locked(Race.NAME)
        @Transactional
        public void locked(Runnable body) {
            body.run();
        }

        @Locked(value = Race.NAME, fence = false)
        @Transactional
        public void unfenced(Runnable body) {
            body.run();
        }

        @Locked(value = Race.NAME, shared = true)
        @Transactional
        public void shared(Runnable body) {
            body.run();
        }

        @Locked(Race.NAME)
        @Transactional(propagation = Propagation.REQUIRES_NEW)
        public void separate(Runnable body) {
            body.run();
        }

        @Locked(Race.NAME)
        public void bare(Runnable body) {
            body.run();
        }

        @Locked("other")
        @Transactional
        public void otherLock(Runnable body) {
            body.run();
        }

        @Transactional
        public void transaction(Runnable body) {
            body.run();
        }
    }

    /** Code that keeps an entity manager open around a call. */
    enum Caller {
        REQUEST,
        TRANSACTION;

        void run(Runnable work) {
            if (this == TRANSACTION) {
                service.transaction(work);
                return;
            }
            OpenEntityManagerInViewInterceptor view = new OpenEntityManagerInViewInterceptor();
            view.setEntityManagerFactory(app.bean(EntityManagerFactory.class));
            WebRequest request = new ServletWebRequest(new MockHttpServletRequest());
            view.preHandle(request);
            try {
                work.run();
            } finally {
                view.afterCompletion(request, null);
            }
        }
    }

    @BeforeAll
    static void start() {
        database = new Database("postgresql");
        database.run(Cart.TABLES);
        app = new App(database).with(App.JPA).beans(Service.class).start();
        entities = SharedEntityManagerCreator.createSharedEntityManager(app.bean(EntityManagerFactory.class));
        service = app.bean(Service.class);
    }

    @AfterAll
    static void end() {
        app.close();
        database.close();
    }

    @BeforeEach
    void reset() {
        database.reset(100);
        database.run(Cart.ROWS);
    }

    /** Runs statements on another thread, so that they don't join the open transaction. */
    private static void elsewhere(String... statements) {
        assertNull(Race.spawn(() -> database.run(statements)).join());
    }

    private static Product product() {
        return entities.find(Product.class, 1);
    }

    /** Loads the product, whose stock then drops to 50 elsewhere. */
    private static Product staleProduct() {
        Product product = product();
        elsewhere("UPDATE product SET stock = 50");
        return product;
    }

    private static Product newProduct(int id) {
        Product product = new Product();
        product.id = id;
        return product;
    }

    private static void assertRejects(Class<? extends Throwable> type, String cure, Executable work) {
        String message = assertThrows(type, work).getMessage();
        assertTrue(message.startsWith("lock \"product/1\": ") && message.contains(cure), message);
    }

    @ParameterizedTest
    @EnumSource
    void g11_anEntityInAListIsRefreshedAndItsChangeIsStored(Caller caller) {
        caller.run(
                () -> {
                    List<Product> all = Collections.singletonList(staleProduct());
                    service.locked(
                            () -> {
                                assertSame(all.get(0), product());
                                all.get(0).stock--;
                            });
                });
        assertEquals(49, database.stock());
    }

    @ParameterizedTest
    @EnumSource
    void everyKindOfLockRefreshes(Caller caller) {
        caller.run(
                () -> {
                    Product product = staleProduct();
                    service.shared(() -> assertEquals(50, product.stock));
                    elsewhere("UPDATE product SET stock = 40");
                    service.unfenced(() -> product.stock--);
                });
        assertEquals(39, database.stock());
    }

    @Test
    void aMethodWithSeveralTransactionsStoresTheChangesOfEach() {
        Caller.REQUEST.run(
                () -> {
                    Product product = staleProduct();
                    service.bare(
                            () -> {
                                service.transaction(() -> product.stock--);
                                service.transaction(() -> product.stock--);
                            });
                });
        assertEquals(48, database.stock());
    }

    @Test
    void anInnerLockRefreshesWhatTheOuterLockHasRead() {
        service.otherLock(
                () -> {
                    Product product = staleProduct();
                    service.locked(() -> product.stock--);
                });
        assertEquals(49, database.stock());
    }

    @Test
    void theRefreshWaitsForTheCommitOfAnOvertakenHolder() {
        Runnable buy =
                () -> {
                    Product product = product();
                    service.locked(
                            () -> {
                                Race.pause();
                                product.stock--;
                            });
                };
        Race race = Race.run(app, database, () -> Caller.REQUEST.run(buy), () -> Caller.REQUEST.run(buy));
        assertEquals("A: ok; B: ok", race.toString());
        assertEquals(-1, database.stock());
    }

    /** A retry would follow a rollback, which detaches the entity and so loses its change. */
    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void anOvertakenEntryIsNotRepeatedIfTheRequestHasEntities(boolean isProxy) throws Exception {
        service.locked(() -> {});
        CompletableFuture<Throwable> request;
        try (Connection newer = database.source().getConnection()) {
            newer.setAutoCommit(false);
            newer.createStatement().execute("UPDATE fencelock_fence SET token = token");
            Runnable spend =
                    () -> {
                        Cart cart = isProxy ? entities.getReference(Cart.class, 1) : entities.find(Cart.class, 1);
                        service.locked(() -> cart.credit().cents--);
                    };
            request = Race.spawn(() -> Caller.REQUEST.run(spend));
            Race.await("the wait at the row", database::hasWaiter);
            long token = app.other().inspect(Race.NAME).token();
            newer.createStatement().execute("UPDATE fencelock_fence SET token = " + (token + 1));
            newer.commit();
        }
        assertInstanceOf(LockLostException.class, request.join());

        Caller.REQUEST.run(() -> service.locked(() -> product().stock--));
        assertEquals(99, database.stock());
    }

    @ParameterizedTest
    @EnumSource
    void proxiesVersionsAndReadOnlyEntitiesAreRefreshed(Caller caller) {
        caller.run(
                () -> {
                    Cart proxy = entities.getReference(Cart.class, 1);
                    Cart.Item item = ((Cart) Hibernate.unproxy(proxy)).items.get(0);
                    Product readOnly = staleProduct();
                    Session session = entities.unwrap(Session.class);
                    session.setReadOnly(readOnly, true);
                    elsewhere("UPDATE cart SET cents = 50", "UPDATE item SET amount = 5, version = 1");
                    service.locked(
                            () -> {
                                proxy.credit().cents--;
                                item.amount++;
                            });
                    assertEquals(50, readOnly.stock);
                    assertTrue(session.isReadOnly(readOnly));
                });
        assertEquals(49, database.number("SELECT cents FROM cart"));
        assertEquals(6, database.number("SELECT amount FROM item WHERE version = 2"));
    }

    @ParameterizedTest
    @EnumSource
    void aCollectionFromBeforeTheLockShowsAndStoresChanges(Caller caller) {
        caller.run(
                () -> {
                    List<Cart.Item> items = entities.find(Cart.class, 1).items;
                    assertEquals(1, items.size());
                    elsewhere("INSERT INTO item VALUES (1002, 1, 1, 0)");
                    service.locked(
                            () -> {
                                assertEquals(2, items.size());
                                items.add(new Cart.Item());
                            });
                    service.otherLock(() -> items.add(new Cart.Item()));
                });
        assertEquals(4, database.number("SELECT count(*) FROM item WHERE cart = 1"));
    }

    @ParameterizedTest
    @EnumSource
    void anIteratorFromBeforeTheLockStoresItsChange(Caller caller) {
        caller.run(
                () -> {
                    Iterator<Cart.Item> items = entities.find(Cart.class, 1).items.iterator();
                    items.next();
                    service.otherLock(() -> {});
                    service.locked(items::remove);
                });
        assertEquals(0, database.number("SELECT count(*) FROM item WHERE cart = 1"));
    }

    @Test
    void aChangeOfAnEmbeddedElementIsStoredUnlessItIsOutdatedOrSuspended() {
        Caller.REQUEST.run(
                () -> {
                    Cart.Credit voucher = entities.find(Cart.class, 1).vouchers.get(0);
                    service.locked(() -> voucher.cents--);
                    assertEquals(9, database.number("SELECT cents FROM voucher"));

                    elsewhere("UPDATE voucher SET cents = 5");
                    Executable spend = () -> service.locked(() -> voucher.cents--);
                    assertRejects(UnfencedException.class, "load it under", spend);
                });
        Runnable outer =
                () -> {
                    Cart.Credit voucher = entities.find(Cart.class, 1).vouchers.get(0);
                    service.separate(() -> voucher.cents--);
                };
        assertRejects(UnfencedException.class, "load it under", () -> service.transaction(outer));
    }

    @Test
    void aCollectionFromBeforeTheLockCanNotBeAssignedAgain() {
        Runnable work =
                () -> {
                    Cart cart = entities.find(Cart.class, 1);
                    List<Cart.Item> items = cart.items;
                    assertEquals(1, items.size());
                    service.locked(() -> cart.items = items);
                };
        assertThrows(DataAccessException.class, () -> Caller.REQUEST.run(work));
        assertEquals(1, database.number("SELECT count(*) FROM item WHERE cart = 1"));
    }

    @Test
    void aChangeOfAnEmbeddedObjectIsStoredUnlessTheObjectIsOutdated() {
        Caller.REQUEST.run(
                () -> {
                    Cart.Credit credit = entities.find(Cart.class, 1).credit;
                    service.locked(() -> credit.cents--);
                    assertEquals(99, database.number("SELECT cents FROM cart"));

                    elsewhere("UPDATE cart SET cents = 50");
                    Executable spend = () -> service.locked(() -> credit.cents--);
                    assertRejects(UnfencedException.class, "load it under", spend);
                });
    }

    @ParameterizedTest
    @EnumSource
    void theBodyDoesNotRunIfTheRowOfAnEntityIsGone(Caller caller) {
        Runnable work =
                () -> {
                    assertEquals(1, entities.find(Cart.class, 1).items.size());
                    elsewhere("DELETE FROM item");
                    service.locked(() -> elsewhere("INSERT INTO sale VALUES (1)"));
                };
        assertRejects(OptimisticLockingFailureException.class, "has been deleted", () -> caller.run(work));
        assertEquals(0, database.sold());
    }

    @Test
    void aRequestThatWaitsKeepsNoConnection() throws Exception {
        HikariDataSource pool = app.bean(DataSource.class).unwrap(HikariDataSource.class);
        Runnable buy =
                () -> {
                    Product product = staleProduct();
                    service.locked(() -> product.stock--);
                };
        CompletableFuture<Throwable> request;
        try (RustLock held = app.other().lock(Race.NAME).acquire()) {
            request = Race.spawn(() -> Caller.REQUEST.run(buy));
            Race.await("the waiter", () -> !app.other().inspect(Race.NAME).queue().isEmpty());
            assertEquals(0, pool.getHikariPoolMXBean().getActiveConnections());
        }
        assertNull(request.join());
        assertEquals(49, database.stock());
    }

    @Test
    void changesOfARequestAreRejectedAndKept() {
        Caller.REQUEST.run(
                () -> {
                    product().stock = 7;
                    assertRejects(InvalidArgumentException.class, "under the lock", () -> service.locked(() -> {}));
                    service.transaction(() -> {});
                });
        assertEquals(7, database.stock());
    }

    @Test
    void changesOfAnOuterTransactionAreStored() {
        service.transaction(
                () -> {
                    entities.persist(newProduct(3));
                    service.shared(() -> {});
                    entities.remove(entities.find(Product.class, 3));
                    entities.find(Cart.class, 1).credit.cents = 7;
                    product().stock = 10;
                    service.locked(() -> product().stock--);
                });
        assertEquals(9, database.stock());
        assertEquals(7, database.number("SELECT cents FROM cart"));
        assertEquals(2, database.number("SELECT count(*) FROM product"));
    }

    @Test
    void aChangeOfAnOuterTransactionNeverUndoesTheLastHoldersWrite() {
        Runnable work =
                () -> {
                    entities.find(Cart.class, 1).code = "b";
                    elsewhere("UPDATE cart SET cents = 0");
                    service.locked(() -> {});
                };
        assertRejects(OptimisticLockingFailureException.class, "under the lock", () -> service.transaction(work));
        assertEquals(0, database.number("SELECT cents FROM cart"));
    }

    @Test
    void aJoinedCallWritesBeforeItReturns() {
        Runnable duplicate = () -> service.locked(() -> entities.persist(newProduct(1)));
        Runnable outer =
                () -> {
                    throw assertThrows(DataIntegrityViolationException.class, duplicate::run);
                };
        assertThrows(DataIntegrityViolationException.class, () -> service.transaction(outer));

        Runnable write = () -> service.shared(() -> product().stock--);
        assertRejects(InvalidArgumentException.class, "exclusive lock", () -> service.transaction(write));
        assertEquals(100, database.stock());
    }

    @Test
    void aChangeWithoutATransactionIsRejected() {
        Runnable work = () -> service.bare(() -> product().stock--);
        assertRejects(UnfencedException.class, "@Transactional", () -> Caller.REQUEST.run(work));
    }

    @Test
    void aLaterTransactionDoesNotStoreTheChangeOfAFailedCall() {
        Runnable fail =
                () -> {
                    product().stock--;
                    throw new IllegalStateException();
                };
        Caller.REQUEST.run(
                () -> {
                    assertThrows(IllegalStateException.class, () -> service.bare(fail));
                    service.transaction(() -> {});
                });
        assertEquals(100, database.stock());
    }

    /** In a pool without auto-commit, that connection would keep the fence's row. */
    @Test
    void aRequestKeepsNoConnectionAfterTheCall() throws Exception {
        HikariDataSource pool = app.bean(DataSource.class).unwrap(HikariDataSource.class);
        Caller.REQUEST.run(
                () -> {
                    service.bare(OpenInViewTest::product);
                    assertEquals(0, pool.getHikariPoolMXBean().getActiveConnections());
                });
    }

    @Test
    void aNewTransactionMayNotChangeTheEntitiesOfTheSuspendedOne() {
        Runnable work =
                () -> {
                    Product product = product();
                    entities.find(Cart.class, 1).code = "b";
                    service.separate(() -> product().stock--);
                    service.separate(() -> product.stock--);
                };
        assertRejects(UnfencedException.class, "load it under", () -> service.transaction(work));
        assertEquals(99, database.stock());
    }

    @Test
    void aNewTransactionMayNotChangeTheProxiesOfTheSuspendedOne() {
        Runnable work =
                () -> {
                    Cart proxy = entities.getReference(Cart.class, 1);
                    service.separate(() -> proxy.credit().cents--);
                };
        assertRejects(UnfencedException.class, "load it under", () -> service.transaction(work));
        assertEquals(100, database.number("SELECT cents FROM cart"));
    }

    @Test
    void aCascadeDoesNotMergeADetachedEntityFromBeforeTheLock() {
        Cart.Item item = new Cart.Item();
        item.product = product();
        item.product.stock--;
        Executable save = () -> service.locked(() -> entities.merge(item));
        assertRejects(InvalidArgumentException.class, "Product", save);
        assertEquals(100, database.stock());
    }

    @Test
    void aDetachedEntityFromBeforeTheLockIsNotMerged() {
        Product detached = product();
        // The merge would change nothing, but the second unit would be sold for free.
        elsewhere("UPDATE product SET stock = 99");
        detached.stock--;
        Executable save = () -> service.locked(() -> entities.merge(detached));
        assertRejects(InvalidArgumentException.class, "@Version", save);
    }

    @Test
    void newVersionedAndFreshlyReadEntitiesAreMerged() {
        Cart.Item versioned = entities.find(Cart.Item.class, 1001);
        service.bare(
                () -> {
                    Product read = product();
                    Product added = newProduct(3);
                    read.stock--;
                    versioned.amount++;
                    service.transaction(() -> Stream.of(read, added, versioned).forEach(entities::merge));
                    service.transaction(() -> entities.remove(entities.merge(added)));
                });
        assertEquals(99, database.stock());
        assertEquals(2, database.number("SELECT amount FROM item"));
    }
}
