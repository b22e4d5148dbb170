package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.mongodb.ReadPreference;
import com.mongodb.TransactionOptions;
import com.mongodb.client.ClientSession;
import com.mongodb.client.FindIterable;
import com.mongodb.client.MongoClient;
import com.mongodb.client.MongoCollection;
import com.mongodb.client.model.Aggregates;
import com.mongodb.client.model.Updates;
import dev.fencelock.FencelockException;
import dev.fencelock.InvalidArgumentException;
import dev.fencelock.LockInfo;
import dev.fencelock.LockLostException;
import dev.fencelock.UnfencedException;
import dev.fencelock.spring.MongoShop.Commands;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import org.bson.BsonDocument;
import org.bson.Document;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.springframework.data.mongodb.MongoDatabaseFactory;
import org.springframework.data.mongodb.MongoTransactionManager;
import org.springframework.data.mongodb.SessionSynchronization;
import org.springframework.data.mongodb.core.MongoTemplate;
import org.springframework.data.mongodb.core.SimpleMongoClientDatabaseFactory;
import org.springframework.data.mongodb.repository.MongoRepository;
import org.springframework.data.mongodb.repository.support.MongoRepositoryFactory;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionTemplate;

/** Tests the rules for data in MongoDB, in an application with a {@code MongoTransactionManager}. */
@Tag("slow")
class MongoTest {
    static class Service {
        @Locked(Race.NAME)
        @Transactional
        public void transactional(Runnable body) {
            body.run();
        }

        @Locked(Race.NAME)
        public void bare(Runnable body) {
            body.run();
        }

        @Locked("#{#name}")
        @Transactional
        public void named(String name, Runnable body) {
            body.run();
        }

        @Locked(Race.NAME)
        @Transactional(propagation = Propagation.REQUIRES_NEW)
        public void requiresNew(Runnable body) {
            body.run();
        }

        @Locked(value = Race.NAME, shared = true)
        public void shared(Runnable body) {
            body.run();
        }

        @Locked(value = Race.NAME, fence = false)
        public void withoutFence(Runnable body) {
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
    private final MongoClient client = app.bean(MongoClient.class);
    private final MongoCollection<Document> products = client.getDatabase(shop.name).getCollection("product");
    private final TransactionTemplate transactions = app.bean(TransactionTemplate.class);

    @BeforeAll
    static void start() {
        shop = new MongoShop("mongodb");
        app = shop.app().beans(Commands.class, MongoShop.Manager.class, Service.class).start();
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
        Document kill = new Document("killSessions", Collections.singletonList(session));
        shop.client.getDatabase("admin").runCommand(kill);
    }

    @Test
    void g11_aTemplateIsFenced() {
        assertSecondBuyerWaits(() -> service.transactional(this::buy));
    }

    @Test
    void g11_aRepositoryIsFenced() {
        Items items = new MongoRepositoryFactory(mongo).getRepository(Items.class);
        Runnable buy =
                () -> {
                    Item item = items.findAll().get(0);
                    Race.pause();
                    item.stock--;
                    items.save(item);
                };
        assertSecondBuyerWaits(() -> service.transactional(buy));
    }

    @Test
    void g11_aTransactionThatTheBodyBeginsIsFenced() {
        assertSecondBuyerWaits(() -> service.bare(() -> inTransaction(this::buy)));
    }

    @Test
    void g11_aTransactionOfTheDriverIsFenced() {
        try (ClientSession session = client.startSession()) {
            Runnable buy = () -> session.withTransaction(() -> buyWithDriver(session));
            assertSecondBuyerWaits(() -> service.bare(buy));
        }
    }

    private Object buyWithDriver(ClientSession session) {
        int stock = products.find(session).first().getInteger("stock");
        Race.pause();
        return products.updateOne(session, new Document(), Updates.set("stock", stock - 1));
    }

    @Test
    void g11_aSessionRaisesTheFenceAgainAfterItsCommit() {
        try (ClientSession session = client.startSession()) {
            Runnable body =
                    () -> {
                        session.withTransaction(() -> products.countDocuments(session));
                        session.startTransaction();
                        buyWithDriver(session);
                        session.commitTransaction();
                    };
            assertSecondBuyerWaits(() -> service.bare(body));
        }
    }

    @Test
    void g11_aTransactionThatFollowsAnotherManagersIsFenced() {
        MongoTemplate following = new MongoTemplate(client, shop.name);
        following.setSessionSynchronization(SessionSynchronization.ALWAYS);
        assertSecondBuyerWaits(
                () -> service.bare(() -> inOtherTransaction(() -> MongoShop.buy(following))));
    }

    private void inOtherTransaction(Runnable work) {
        MongoDatabaseFactory other = new SimpleMongoClientDatabaseFactory(client, shop.name);
        new TransactionTemplate(new MongoTransactionManager(other)).executeWithoutResult(status -> work.run());
    }

    @Test
    void aTransactionThatTheBodyBeginsWaitsForABusyFence() {
        Executable late = () -> service.bare(() -> inTransaction(this::buy));
        Race race = Race.run(app, () -> commands.conflicts.get() > 1, late, late);
        assertNull(race.a);
        assertNull(race.b);
        assertEquals(1, shop.sold());
    }

    @Test
    void aNestedLockWaitsForItsFenceAndKeepsTheOuterOne() {
        Executable nested = () -> service.named("cart", () -> service.transactional(this::buy));
        Executable plain = () -> service.transactional(this::buy);
        Race race = Race.run(app, () -> commands.conflicts.get() > 1, plain, nested);
        assertNull(race.a);
        assertNull(race.b);
        assertEquals(1, shop.sold());
        assertEquals(2, shop.fences());
    }

    @Test
    void g11_aHolderThatIsOvertakenBetweenTwoTransactionsCannotWrite() {
        Runnable body =
                () -> {
                    int stock = transactions.execute(status -> MongoShop.stock(mongo));
                    overtake();
                    inTransaction(
                            () -> {
                                assertThrows(LockLostException.class, () -> MongoShop.sell(mongo, stock));
                                MongoShop.sell(mongo, stock);
                            });
                };
        assertThrows(LockLostException.class, () -> service.bare(body));
        assertEquals(1, shop.sold());
    }

    @Test
    void g11_anOperationOutsideTheTransactionIsRejected() {
        FindIterable<Document> earlierQuery = products.find().limit(1);
        MongoTemplate otherFactory = new MongoTemplate(client, shop.name);
        List<Runnable> operations =
                Arrays.asList(
                        () -> MongoShop.stock(otherFactory),
                        () -> products.withReadPreference(ReadPreference.secondary()).countDocuments(),
                        () -> products.deleteMany(new Document()),
                        () -> earlierQuery.map(Document::toJson).forEach(json -> {}),
                        () -> mongo.estimatedCount("product"),
                        () -> client.getDatabase(shop.name).runCommand(new Document("count", "product")));
        for (Runnable operation : operations) {
            assertThatThrownBy(() -> service.transactional(operation))
                    .isInstanceOf(UnfencedException.class)
                    .hasMessageContaining("has no transaction");
        }
        assertEquals(1, shop.stock());
    }

    @Test
    void aCollectionOrIndexCanBeCreatedWithoutATransaction() {
        service.bare(
                () -> {
                    if (!mongo.collectionExists("audit")) {
                        mongo.createCollection("audit").createIndex(new Document("time", 1));
                    }
                });
        assertThat(shop.database.getCollection("audit").listIndexes()).hasSize(2);
    }

    @Test
    void g11_aTransactionWithAnOlderSnapshotIsRejected() {
        Runnable outer =
                () -> {
                    MongoShop.stock(mongo);
                    service.transactional(this::buy);
                };
        assertThatThrownBy(() -> inTransaction(outer))
                .isInstanceOf(InvalidArgumentException.class)
                .hasMessageContaining("REQUIRES_NEW");
        assertEquals(0, shop.sold());
    }

    @Test
    void aTransactionWithoutAnOperationIsJoinedAndKeepsTheLock() {
        inTransaction(
                () -> {
                    service.transactional(this::buy);
                    assertEquals(LockInfo.State.HELD, app.other().inspect(Race.NAME).state());
                });
        assertEquals(1, shop.sold());
        assertEquals(1, shop.fences());
    }

    @Test
    void aLockWithItsOwnTransactionWorksInsideAnOlderOne() {
        Runnable outer =
                () -> {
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
    void g11_anInnerTransactionFailsIfTheOuterOneHasDiedAndWasOvertaken() {
        Runnable body =
                () -> {
                    int stock = MongoShop.stock(mongo);
                    abortOnTheServer(commands.session);
                    overtake();
                    inNewTransaction(() -> MongoShop.sell(mongo, stock));
                };
        assertThrows(LockLostException.class, () -> service.transactional(body));
        assertEquals(1, shop.sold());
    }

    @Test
    void g11_anInnerTransactionCannotCommitIfTheOuterOneDiesAfterItsRead() {
        Runnable body =
                () -> {
                    MongoShop.stock(mongo);
                    BsonDocument outer = commands.session;
                    inNewTransaction(
                            () -> {
                                MongoShop.stock(mongo);
                                abortOnTheServer(outer);
                                overtake();
                                // This write alone would not conflict with the other holder's.
                                mongo.insert(new Document(), "sale");
                            });
                };
        assertThrows(FencelockException.class, () -> service.transactional(body));
        assertEquals(1, shop.sold());
    }

    @Test
    void g11_theTokenOfAnInnerCommitOutlastsTheRollbackOfTheOuterTransaction() {
        Runnable body =
                () -> {
                    inNewTransaction(this::buy);
                    throw new IllegalStateException("roll back");
                };
        assertThrows(IllegalStateException.class, () -> service.transactional(body));
        assertEquals(1, shop.sold());
        assertEquals(1, shop.fences());
    }

    @Test
    void g11_eachDatabaseOfATransactionGetsAFence() {
        try (MongoShop second = new MongoShop("mongodb")) {
            MongoCollection<Document> sales = client.getDatabase(second.name).getCollection("sale");
            service.bare(
                    () -> {
                        try (ClientSession session = client.startSession()) {
                            session.startTransaction();
                            sales.insertOne(session, products.find(session).first());
                            session.commitTransaction();
                        }
                    });
            assertEquals(1, second.sold());
            assertEquals(1, second.fences());
            assertEquals(1, shop.fences());
        }
    }

    @Test
    void theFirstTransactionsOfADatabaseDoNotConflictOverItsCollection() {
        try (MongoShop fresh = new MongoShop("mongodb")) {
            MongoTemplate template = new MongoTemplate(client, fresh.name);
            TransactionTemplate own =
                    new TransactionTemplate(new MongoTransactionManager(template.getMongoDatabaseFactory()));
            Consumer<Runnable> sell =
                    meanwhile ->
                            own.executeWithoutResult(
                                    status -> {
                                        template.insert(new Document(), "sale");
                                        meanwhile.run();
                                    });
            Executable other = () -> service.named("cart", () -> sell.accept(() -> {}));
            service.bare(() -> sell.accept(() -> assertNull(Race.spawn(other).join())));
            assertEquals(2, fresh.sold());
        }
    }

    @Test
    void g11_aTransactionOnASecondaryIsRejected() {
        TransactionOptions options =
                TransactionOptions.builder().readPreference(ReadPreference.secondaryPreferred()).build();
        MongoDatabaseFactory factory = mongo.getMongoDatabaseFactory();
        TransactionTemplate template = new TransactionTemplate(new MongoTransactionManager(factory, options));
        assertThatThrownBy(() -> service.bare(() -> template.executeWithoutResult(status -> buy())))
                .isInstanceOf(UnfencedException.class)
                .hasMessageContaining("read preference `primary`");
    }

    @Test
    void g11_aSharedLockAllowsOnlyReads() {
        service.shared(() -> assertEquals(1, MongoShop.stock(mongo)));
        service.shared(() -> inTransaction(() -> MongoShop.stock(mongo)));
        service.shared(() -> products.aggregate(Collections.singletonList(Aggregates.limit(1))).first());
        List<Runnable> writes =
                Arrays.asList(
                        this::buy,
                        () -> inTransaction(this::buy),
                        () -> products.aggregate(Collections.singletonList(Aggregates.out("sale"))).first());
        for (Runnable write : writes) {
            assertThrows(InvalidArgumentException.class, () -> service.shared(write));
        }
        assertEquals(0, shop.sold());
    }

    @Test
    void aLockWithoutAFenceNeedsNoTransaction() {
        service.withoutFence(this::buy);
        assertEquals(1, shop.sold());
        assertEquals(0, shop.fences());
    }

    @Test
    void aTransactionWithoutALockSendsNoOtherCommandsAndCanRollBack() {
        transactions.executeWithoutResult(
                status -> {
                    buy();
                    status.setRollbackOnly();
                });
        assertEquals(Arrays.asList("find", "update", "insert", "abortTransaction"), commands.names);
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
