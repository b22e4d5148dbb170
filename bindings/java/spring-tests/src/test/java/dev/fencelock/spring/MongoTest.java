package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.mongodb.ReadPreference;
import com.mongodb.TransactionOptions;
import dev.fencelock.InvalidArgumentException;
import dev.fencelock.LockInfo;
import dev.fencelock.LockLostException;
import dev.fencelock.UnfencedException;
import dev.fencelock.spring.MongoShop.Commands;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import org.bson.BsonDocument;
import org.bson.Document;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.springframework.dao.DataAccessException;
import org.springframework.data.mongodb.MongoTransactionManager;
import org.springframework.data.mongodb.core.MongoTemplate;
import org.springframework.data.mongodb.repository.MongoRepository;
import org.springframework.data.mongodb.repository.support.MongoRepositoryFactory;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionTemplate;

/** Tests the rules for data in MongoDB, in an application with a {@code MongoTransactionManager}. */
@Tag("slow")
class MongoTest {
    static class Service {
        @Locked(value = Race.NAME, fence = true)
        @Transactional
        public void transactional(Runnable body) {
            body.run();
        }

        @Locked(Race.NAME)
        public void bare(Runnable body) {
            body.run();
        }

        @Locked(value = "#{#name}", fence = true)
        @Transactional
        public void named(String name, Runnable body) {
            body.run();
        }

        @Locked(value = Race.NAME, fence = true)
        @Transactional(propagation = Propagation.REQUIRES_NEW)
        public void requiresNew(Runnable body) {
            body.run();
        }
    }

    @org.springframework.data.mongodb.core.mapping.Document("product")
    static class Item {
        Integer id;
        int stock;
    }

    interface Items extends MongoRepository<Item, Integer> {}

    private static MongoShop shop;
    private static App app;

    private final Service service = app.bean(Service.class);
    private final Commands commands = app.bean(Commands.class);
    private final MongoTemplate mongo = app.bean(MongoTemplate.class);
    private final TransactionTemplate transactions = app.bean(TransactionTemplate.class);

    @BeforeAll
    static void start() {
        shop = new MongoShop("mongodb");
        app = shop.app()
                .beans(Commands.class, MongoShop.Manager.class, Service.class)
                .start();
    }

    @AfterAll
    static void stop() {
        app.close();
        shop.close();
    }

    @BeforeEach
    void reset() {
        shop.reset();
        commands.names.clear();
        commands.conflicts.set(0);
    }

    @AfterEach
    void checkThatTheLockIsFree() {
        assertEquals(LockInfo.State.FREE, app.other().inspect(Race.NAME).state());
    }

    private void buy() {
        MongoShop.buy(mongo);
    }

    private void inTransaction(Runnable work) {
        transactions.executeWithoutResult(status -> work.run());
    }

    private void inNewTransaction(Runnable work) {
        TransactionTemplate template = new TransactionTemplate(transactions.getTransactionManager());
        template.setPropagationBehavior(TransactionTemplate.PROPAGATION_REQUIRES_NEW);
        template.executeWithoutResult(status -> work.run());
    }

    /** Asserts that B waits for A, whose lock ends after its read. */
    private void assertSecondBuyerWaits(Executable buyer) {
        // B's body only reads, so B can only conflict with A at the fence.
        AtomicInteger seen = new AtomicInteger(-1);
        Executable reader = () -> service.transactional(() -> seen.set(MongoShop.stock(mongo)));
        Race race = Race.run(app, () -> commands.conflicts.get() > 0, buyer, reader);
        assertNull(race.a);
        assertNull(race.b);
        assertEquals(0, seen.get());
    }

    /** Lets another holder take the lock over and buy. */
    private void overtake() {
        app.other().forceRelease(Race.NAME);
        assertNull(Race.spawn(() -> service.transactional(this::buy)).join());
    }

    /** Aborts the transaction of a session, as the server does after a minute. */
    private void abortOnTheServer(BsonDocument session) {
        Document kill = new Document("killSessions", List.of(session));
        shop.client.getDatabase("admin").runCommand(kill);
    }

    @Test
    void g11_aTemplateIsFenced() {
        assertSecondBuyerWaits(() -> service.transactional(this::buy));
    }

    @Test
    void g11_aRepositoryIsFenced() {
        Items items = new MongoRepositoryFactory(mongo).getRepository(Items.class);
        Runnable buy = () -> {
            Item item = items.findAll().get(0);
            Race.pause();
            item.stock--;
            items.save(item);
        };
        assertSecondBuyerWaits(() -> service.transactional(buy));
    }

    @Test
    void g11_aCallUnderAPlainLockIsFenced() {
        // The plain lock reports its loss at its own end, after the commit.
        Executable nested = () -> service.bare(() -> service.transactional(this::buy));
        assertSecondBuyerWaits(() -> assertThrows(LockLostException.class, nested));
    }

    @Test
    void aCallUnderAPlainLockWaitsForABusyFence() {
        Executable late = () -> service.bare(() -> service.transactional(this::buy));
        Race race = Race.run(app, () -> commands.conflicts.get() > 1, () -> service.transactional(this::buy), late);
        assertNull(race.a);
        assertNull(race.b);
        assertEquals(1, shop.sold());
    }

    @Test
    void aNestedLockWaitsForItsFenceAndKeepsTheOuterOne() {
        Executable nested = () -> service.named("cart", () -> service.requiresNew(this::buy));
        Executable plain = () -> service.transactional(this::buy);
        Race race = Race.run(app, () -> commands.conflicts.get() > 1, plain, nested);
        assertNull(race.a);
        assertNull(race.b);
        assertEquals(1, shop.sold());
        assertEquals(2, shop.fences());
    }

    @Test
    void g11_aHolderThatIsOvertakenBetweenTwoTransactionsCannotWrite() {
        Runnable body = () -> {
            service.transactional(() -> MongoShop.stock(mongo));
            overtake();
            service.transactional(() -> MongoShop.sell(mongo, 1));
        };
        assertThrows(LockLostException.class, () -> service.bare(body));
        assertEquals(1, shop.sold());
    }

    @Test
    void g11_aTransactionWithAnOlderSnapshotIsRejected() {
        Runnable outer = () -> {
            MongoShop.stock(mongo);
            service.transactional(this::buy);
        };
        assertThatThrownBy(() -> inTransaction(outer))
                .isInstanceOf(InvalidArgumentException.class)
                .hasMessageContainingAll("REQUIRES_NEW", "can empty your pool");
        assertEquals(0, shop.sold());
    }

    @Test
    void aPlainLockJoinsAndLastsUntilTheCommit() {
        inTransaction(() -> {
            service.bare(this::buy);
            assertEquals(LockInfo.State.HELD, app.other().inspect(Race.NAME).state());
        });
        assertEquals(List.of("find", "update", "insert", "commitTransaction"), commands.names);
    }

    @Test
    void aNestedCallOfTheSameNameNeverWaitsForItself() {
        assertThrows(UnfencedException.class, () -> service.transactional(() -> service.requiresNew(this::buy)));
        assertSecondBuyerWaits(() -> service.transactional(() -> service.transactional(this::buy)));
    }

    @Test
    void aLockWithItsOwnTransactionWorksInsideAnOlderOne() {
        Runnable outer = () -> {
            MongoShop.stock(mongo);
            service.requiresNew(this::buy);
        };
        assertSecondBuyerWaits(() -> inTransaction(outer));
    }

    @Test
    void g11_anInnerTransactionReliesOnTheFenceOfTheOuterOne() {
        assertSecondBuyerWaits(() -> service.transactional(() -> inNewTransaction(this::buy)));
    }

    @Test
    void g11_aTransactionThatTheServerHasEndedCannotWrite() {
        Runnable body = () -> {
            int stock = MongoShop.stock(mongo);
            abortOnTheServer(commands.session);
            overtake();
            MongoShop.sell(mongo, stock);
        };
        assertThrows(DataAccessException.class, () -> service.transactional(body));
        assertEquals(1, shop.sold());
    }

    @Test
    void theFirstTransactionsOfADatabaseDoNotConflictOverItsCollection() {
        try (MongoShop fresh = new MongoShop("mongodb");
                App own = fresh.app()
                        .beans(MongoShop.Manager.class, Service.class)
                        .start()) {
            Service first = own.bean(Service.class);
            first.transactional(() ->
                    assertNull(Race.spawn(() -> first.named("cart", () -> {})).join()));
            assertEquals(2, fresh.fences());
        }
    }

    @Test
    void g11_aTransactionOnASecondaryIsRejected() {
        TransactionOptions options = TransactionOptions.builder()
                .readPreference(ReadPreference.secondaryPreferred())
                .build();
        MongoTransactionManager manager = app.bean(MongoTransactionManager.class);
        manager.setOptions(options);
        try {
            assertThatThrownBy(() -> service.transactional(this::buy)).hasStackTraceContaining("must be primary");
        } finally {
            manager.setOptions(TransactionOptions.builder().build());
        }
        assertEquals(0, shop.sold());
    }

    @Test
    void aLockWithoutAFenceNeedsNoTransaction() {
        service.bare(this::buy);
        assertEquals(1, shop.sold());
        assertEquals(0, shop.fences());
    }

    @Test
    void aTransactionWithoutALockSendsNoOtherCommandsAndCanRollBack() {
        transactions.executeWithoutResult(status -> {
            buy();
            status.setRollbackOnly();
        });
        assertEquals(List.of("find", "update", "insert", "abortTransaction"), commands.names);
        assertEquals(1, shop.stock());
    }

    @Test
    void theFenceCostsTwoCommands() {
        service.transactional(() -> {});
        commands.names.clear();
        service.transactional(() -> MongoShop.stock(mongo));
        assertEquals("[findAndModify, find, findAndModify, commitTransaction]", commands.names.toString());
    }
}
