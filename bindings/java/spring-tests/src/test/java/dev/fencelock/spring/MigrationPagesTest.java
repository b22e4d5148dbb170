package dev.fencelock.spring;

import static dev.fencelock.spring.Release.example;
import static dev.fencelock.spring.Release.replace;
import static dev.fencelock.spring.Release.withShortMaxHold;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNull;

import com.mongodb.client.MongoClient;
import com.mongodb.client.MongoClients;
import com.mongodb.client.MongoDatabase;
import com.mongodb.client.model.Updates;
import dev.fencelock.Fencelock;
import dev.fencelock.LockLostException;
import dev.fencelock.LockTimeoutException;
import dev.fencelock.NamedLock;
import dev.fencelock.RustLock;
import java.io.IOException;
import java.lang.reflect.Method;
import java.nio.file.Path;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.Deque;
import java.util.HashSet;
import java.util.List;
import java.util.Optional;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CyclicBarrier;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.I0Itec.zkclient.ZkClient;
import org.bson.Document;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Nested;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.beans.BeanUtils;
import org.springframework.data.mongodb.MongoDatabaseFactory;
import org.springframework.data.mongodb.core.MongoTemplate;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.util.ReflectionUtils;

/**
 * Runs the services of examples/migrate on Redis, MongoDB and ZooKeeper, before and after the migration.
 *
 * <p>Each instance of a service is an application context. In a race, the first caller pauses after
 * its read, and the test ends its lock on the server, as the expiry would.
 */
@Tag("slow")
class MigrationPagesTest {
    private static final int THREADS = 20;
    private static final int CALLS = 2 * THREADS;
    private static final int STOCK = 30;
    private static final String TRANSACTIONAL = "@org.springframework.transaction.annotation.Transactional";

    /** Tells a buyer who found no stock from one who found the lock taken. */
    private static final ThreadLocal<Boolean> HAS_READ = new ThreadLocal<>();

    @TempDir
    static Path folder;

    static class PausingJdbcTemplate extends JdbcTemplate {
        PausingJdbcTemplate(DataSource source) {
            super(source);
        }

        @Override
        public <T> T queryForObject(String sql, Class<T> type) {
            return pauseAfter(super.queryForObject(sql, type));
        }

        @Override
        public <T> T queryForObject(String sql, Class<T> type, Object... arguments) {
            return pauseAfter(super.queryForObject(sql, type, arguments));
        }
    }

    static class PausingMongoTemplate extends MongoTemplate {
        PausingMongoTemplate(MongoDatabaseFactory factory) {
            super(factory);
        }

        @Override
        public <T> T findById(Object id, Class<T> type, String collection) {
            return pauseAfter(super.findById(id, type, collection));
        }
    }

    private static <T> T pauseAfter(T read) {
        HAS_READ.set(true);
        Race.pause();
        return read;
    }

    /** Calls a method of a bean, whose class only exists at run time. */
    static Object call(App app, String bean, String name, Object... arguments) {
        Object service = app.context().getBean(bean);
        Method method = BeanUtils.findMethodWithMinimalParameters(service.getClass(), name);
        return ReflectionUtils.invokeMethod(method, service, arguments);
    }

    /** Adds the fence to the code's {@code @Locked}, and puts further annotations after it. */
    private static String withFence(String code, String annotations) {
        return code.replaceFirst("(@Locked\\(.*)\\)", "$1, fence = true) " + annotations);
    }

    /** Has the state that the tests of one page share. */
    @TestInstance(TestInstance.Lifecycle.PER_CLASS)
    abstract static class Page {
        final String id = "migrate-" + UUID.randomUUID();
        private final Deque<AutoCloseable> resources = new ArrayDeque<>();

        /** Makes one call to the page's service. */
        abstract Object serve(App app);

        <T extends AutoCloseable> T closeLater(T resource) {
            resources.push(resource);
            return resource;
        }

        Release release(String text) throws IOException {
            return closeLater(new Release(folder, text));
        }

        @AfterAll
        void close() throws Exception {
            for (AutoCloseable resource : resources) {
                resource.close();
            }
        }

        /** Returns the results of 20 threads, which start together on two instances and call twice. */
        List<Object> contend(App one, App other) {
            List<Object> results = new CopyOnWriteArrayList<>();
            CyclicBarrier start = new CyclicBarrier(THREADS);
            List<CompletableFuture<Throwable>> threads = new ArrayList<>();
            for (int index = 0; index < THREADS; index++) {
                App app = index % 2 == 0 ? one : other;
                Executable calls = () -> {
                    start.await();
                    results.add(serveWithRetries(app));
                    results.add(serveWithRetries(app));
                };
                threads.add(Race.spawn(calls));
            }
            Race.await("all threads", () -> threads.stream().allMatch(CompletableFuture::isDone));
            threads.forEach(thread -> assertNull(thread.join()));
            return results;
        }

        /** Calls again for as long as the lock is taken. */
        private Object serveWithRetries(App app) throws InterruptedException {
            HAS_READ.set(false);
            Object result = serve(app);
            while (!HAS_READ.get()) {
                assertEquals(false, result);
                Thread.sleep(50);
                result = serve(app);
            }
            return result;
        }

        /** Asserts that a buyer gets false while the holder is still in its sale. */
        void assertTriesOnce(App holder, App buyer) {
            List<Object> results = new CopyOnWriteArrayList<>();
            Race race = Race.whileHeld(into(results, holder), into(results, buyer));
            assertEquals(Arrays.asList(false, true), results, race.toString());
        }

        /** Asserts that the page's form for passing a lock on keeps its own thread out. */
        void assertBelongsToNoThread(Supplier<Optional<RustLock>> attempt) {
            RustLock held = attempt.get().get();
            assertEquals(Optional.empty(), attempt.get());
            assertNull(Race.spawn(held::close).join());
            attempt.get().get().close();
        }

        void assertRemedyBelongsToNoThread(App app) {
            NamedLock lock = app.bean(Fencelock.class).lock("passed-on");
            assertBelongsToNoThread(() -> lock.tryAcquireAsync().join());
        }

        /** Returns a call that adds its result to the list. */
        Executable into(List<Object> results, App app) {
            return () -> results.add(serve(app));
        }

        /** Asserts that both callers of a race succeed with the same result. */
        void assertBothGet(Object expected, App paused, App next, Runnable expire) {
            List<Object> results = new CopyOnWriteArrayList<>();
            Race race = Race.run(expire, () -> false, into(results, paused), into(results, next));
            assertEquals(Arrays.asList(expected, expected), results, race.toString());
        }
    }

    @Nested
    class OnRedis extends Page {
        private Database database;
        private App old1, old2, new1, new2;
        private String newCode;
        private StringRedisTemplate redis;

        @BeforeAll
        void start() throws IOException {
            database = closeLater(new Database("postgresql"));
            database.run("DROP TABLE fencelock_fence"); // the plain lock needs no table

            String code = replace(example("set-nx/before"), "lock:product", id + ":product");
            Release before = release(replace(code, "10, 10, TimeUnit.SECONDS", "50, 50, TimeUnit.MILLISECONDS"));
            old1 = before.start(app());
            old2 = before.start(app());
            redis = old1.bean(StringRedisTemplate.class);

            newCode = replace(example("set-nx/after"), "prefix: \"lock:", "prefix: \"" + id + ":");
            Release after = release(newCode);
            new1 = after.start(app());
            new2 = after.start(app());
        }

        private App app() {
            String url = Database.serverUrl("redis");
            return new App(database)
                    .with(App.REDIS)
                    .beans(PausingJdbcTemplate.class)
                    .set("spring.data.redis.url=" + url)
                    .withoutUrl(url + "?fl.prefix=" + id + ":");
        }

        @Override
        Object serve(App app) {
            return call(app, "flashSale", "buy", 1L);
        }

        private void setStock(int stock) {
            database.run("UPDATE product SET stock = " + stock);
        }

        @Test
        void g1OldAndNewInstancesSellEachUnitOnce() {
            for (App[] pair : new App[][] {{old1, old2}, {old1, new1}, {new1, new2}}) {
                setStock(STOCK);
                assertEquals(STOCK, Collections.frequency(contend(pair[0], pair[1]), true));
                assertEquals(0, database.stock());
            }
        }

        @Test
        void aBuyerWhoMeetsTheKeyGetsFalse() {
            setStock(STOCK);
            for (App[] pair : new App[][] {{old1, old2}, {old1, new1}, {new1, old1}, {new1, new2}, {new1, new1}}) {
                assertTriesOnce(pair[0], pair[1]);
            }
        }

        @Test
        void maxHoldFreesTheLockOfAHangingSale() throws IOException {
            setStock(STOCK);
            App app = release(withShortMaxHold(newCode)).start(app());
            Checks.endsAtMaxHold(app, Race.NAME, () -> serve(app));
        }

        @Test
        void maxHoldFreesALockThatTheHelpersCallerForgets() throws IOException {
            App app = release(withShortMaxHold(example("set-nx/helper")) + newCode)
                    .start(app());
            Checks.endsAtMaxHold(app, "forgotten", () -> {
                try (RustLock held = (RustLock) ((Optional<?>) call(app, "redisLock", "tryLock", "forgotten")).get()) {
                    Race.pause();
                }
            });
        }

        @Test
        void withoutTheOldPrefixARolloutSellsTheLastUnitTwice() throws IOException {
            App apart = release(newCode).start(app(), "fencelock.prefix");
            setStock(1);
            assertBothGet(true, old1, apart, () -> {});
        }

        @Test
        void g1AHelperThatReturnsItsLockExcludesOldInstancesAndItsOwnThread() throws IOException {
            App app = release(example("set-nx/helper") + newCode).start(app());
            Supplier<Optional<RustLock>> attempt =
                    () -> ((Optional<?>) call(app, "redisLock", "tryLock", "product/1")).map(RustLock.class::cast);
            assertBelongsToNoThread(attempt);
            setStock(STOCK);
            RustLock held = attempt.get().get();
            assertEquals(false, serve(old1));
            held.close();
            Race race = Race.whileHeld(() -> serve(old1), () -> assertEquals(Optional.empty(), attempt.get()));
            assertEquals("A: ok; B: ok", race.toString());
            assertEquals(STOCK - 1, database.stock());
        }

        @Test
        void theOldLockIsRenewed() {
            String key = id + ":renewed";
            Supplier<Boolean> work = () -> {
                redis.persist(key);
                Race.await("a renewal", () -> redis.getExpire(key) > 0);
                return true;
            };
            assertEquals(true, call(old1, "redisLock", "tryLocked", key, work));
        }

        @Test
        void withSetIfAbsentAPauseSellsTheLastUnitTwice() {
            setStock(1);
            assertBothGet(true, old1, old2, () -> redis.delete(id + ":product/1"));
        }

        @Test
        void g11WithAnSqlTransactionAPauseSellsTheLastUnitOnce() throws IOException {
            Release fenced = release(withFence(newCode, ""));
            App paused = fenced.start(app(), "fencelock.jdbc.initialize-schema=always");
            App next = fenced.start(app());
            List<Object> results = new CopyOnWriteArrayList<>();
            Race race = Race.run(paused, database, into(results, paused), into(results, next));
            assertEquals(new HashSet<>(Arrays.asList(true, false)), new HashSet<>(results), race.toString());
            assertEquals(0, database.stock());
        }
    }

    @Nested
    class OnMongoDb extends Page {
        private static final String PAGE_URL = "mongodb://127.0.0.1/?replicaSet=rs0&fl.collection=prod.fencelock";

        private final String url = Database.serverUrl("mongodb");
        private MongoDatabase shop;
        private String newCode;
        private App old1, old2, both, new1, new2;

        @BeforeAll
        void start() throws IOException {
            shop = createShop(url);
            String oldCode = example("mongodb-counter/before");
            newCode = replace(example("mongodb-counter/after"), PAGE_URL, ownLocks(url));

            // The old lock isn't renewed, so it could expire on a busy machine.
            oldCode = replace(oldCode, "10_000", "600_000");
            Release before = release(oldCode);
            old1 = before.start(app(url));
            old2 = before.start(app(url));
            both = release(example("mongodb-counter/deployment-1") + newCode + oldCode)
                    .start(app(url));
            Release after = release(newCode);
            new1 = after.start(app(url));
            new2 = after.start(app(url));
        }

        private String withoutOwnOptions(String server) {
            return server.replaceAll("[?&]fl\\.[^&]*", "");
        }

        private String ownLocks(String server) {
            return server + (server.contains("?") ? "&" : "?") + "fl.collection=" + id + ".fencelock";
        }

        private MongoDatabase createShop(String server) throws IOException {
            MongoClient client = closeLater(MongoClients.create(withoutOwnOptions(server)));
            MongoDatabase database = client.getDatabase(id);
            closeLater(database::drop);
            CounterIndexTest.createIndex(database);
            database.getCollection("product").insertOne(new Document("_id", 1L));
            return database;
        }

        private App app(String server) {
            String prefix = App.BOOT < 4 ? "spring.data.mongodb." : "spring.mongodb.";
            return new App()
                    .with(App.MONGODB)
                    .beans(PausingMongoTemplate.class)
                    .set(prefix + "uri=" + withoutOwnOptions(server), prefix + "database=" + id);
        }

        @Override
        Object serve(App app) {
            return call(app, app == both ? "bothLocks" : "flashSale", "buy", 1L);
        }

        private void setStock(MongoDatabase database, int stock) {
            database.getCollection("product").updateOne(new Document(), Updates.set("stock", stock));
        }

        private int stock(MongoDatabase database) {
            return database.getCollection("product").find().first().getInteger("stock");
        }

        private void assertSellsEachUnitOnce(MongoDatabase database, App one, App other) {
            setStock(database, STOCK);
            assertEquals(STOCK, Collections.frequency(contend(one, other), true));
            assertEquals(0, stock(database));
        }

        @Test
        void g1EachReleaseSellsEachUnitOnceNextToTheLastOne() {
            for (App[] pair : new App[][] {{old1, old2}, {old1, both}, {both, new1}, {new1, new2}}) {
                assertSellsEachUnitOnce(shop, pair[0], pair[1]);
            }
        }

        @Test
        void aBuyerWhoMeetsTheDocumentGetsFalse() {
            setStock(shop, STOCK);
            for (App[] pair : new App[][] {{old1, both}, {both, old1}, {both, new1}, {new1, both}, {new1, new2}}) {
                assertTriesOnce(pair[0], pair[1]);
            }
        }

        @Test
        void g1ALockForAWorkerExcludesItsOwnThread() {
            assertRemedyBelongsToNoThread(new1);
        }

        @Test
        void maxHoldFreesTheLockOfAHangingSale() throws IOException {
            setStock(shop, STOCK);
            App app = release(withShortMaxHold(newCode)).start(app(url));
            Checks.endsAtMaxHold(app, Race.NAME, () -> serve(app));
        }

        @Test
        void withTheCounterAPauseSellsTheLastUnitTwice() {
            setStock(shop, 1);
            Runnable expire = () -> shop.getCollection("locks").updateOne(new Document(), Updates.set("expire", 0));
            assertBothGet(true, old1, old2, expire);
        }

        /** MongoDB has no list of waiting transactions, so the pause lasts until the next buyer gives up. */
        @Test
        void g11WithAMongoTransactionAPauseSellsTheLastUnitOnce() throws IOException {
            setStock(shop, 1);
            Release fenced = release(withFence(newCode, TRANSACTIONAL) + example("mongodb-counter/fence"));
            App paused = fenced.start(app(url));
            App impatient = fenced.start(app(url), "fencelock.timeout=1s");
            List<Object> results = new CopyOnWriteArrayList<>();
            Race race = Race.run(paused, () -> false, into(results, paused), into(results, impatient));
            assertInstanceOf(LockTimeoutException.class, race.b);
            assertEquals(List.of(true), results, race.toString());
            assertEquals(0, stock(shop));
        }

        @Test
        void g1AStandaloneServerSellsEachUnitOnceWithoutTheFence() throws IOException {
            String server = Database.serverUrl("mongodb_standalone");
            MongoDatabase database = createShop(server);
            String code = replace(example("mongodb-counter/after"), PAGE_URL, ownLocks(server));
            Release unfenced = release(code);
            assertSellsEachUnitOnce(database, unfenced.start(app(server)), unfenced.start(app(server)));
        }
    }

    @Nested
    class OnZooKeeper extends Page {
        private final String hosts = Database.serverUrl("zookeeper").split("/")[2];
        private final String path = "/" + id + "/order-code";
        private Database database;
        private ZkClient zk;
        private App old1, old2, new1, new2;

        @BeforeAll
        void start() throws IOException {
            database = closeLater(new Database("postgresql"));
            database.run("CREATE TABLE last_order AS SELECT 0::bigint AS number");
            zk = new ZkClient(hosts);
            closeLater(zk::close);
            closeLater(() -> zk.deleteRecursive("/" + id));

            String service = example("zookeeper");
            Release before = release(service + own("before"));
            old1 = before.start(app());
            old2 = before.start(app());
            Release after = release(service + own("after"));
            new1 = after.start(app());
            new2 = after.start(app());
        }

        private String own(String step) throws IOException {
            return replace(replace(example("zookeeper/" + step), "127.0.0.1:2181", hosts), "/locks", "/" + id);
        }

        private App app() {
            return new App(database).beans(PausingJdbcTemplate.class);
        }

        @Override
        Object serve(App app) {
            return call(app, "orderCodes", "next");
        }

        @BeforeEach
        void reset() {
            database.run("UPDATE last_order SET number = 0");
        }

        /** Deletes the holder's node, as the end of its session does. */
        private void expire() {
            Race.await("the holder's node", () -> zk.countChildren(path) > 0); // this server may lag
            zk.getChildren(path).forEach(node -> zk.delete(path + "/" + node));
        }

        @Test
        void g1OldAndNewInstancesGiveOutDistinctCodes() {
            for (App[] pair : new App[][] {{old1, old2}, {old1, new1}, {new1, new2}}) {
                assertEquals(CALLS, new HashSet<>(contend(pair[0], pair[1])).size());
            }
        }

        @Test
        void g1ALockForAWorkerExcludesItsOwnThread() {
            assertRemedyBelongsToNoThread(new1);
        }

        @Test
        void maxHoldFreesTheLockOfAHangingOrder() throws IOException {
            App app = release(example("zookeeper") + withShortMaxHold(own("after")))
                    .start(app());
            Checks.endsAtMaxHold(app, "order-code", () -> serve(app));
        }

        @Test
        void withZkClientAPauseGivesOutACodeTwice() {
            assertBothGet("ORDER-1", old1, old2, this::expire);
        }

        @Test
        void withNamedLockThePausedThreadFailsAfterItsWrite() {
            List<Object> results = new CopyOnWriteArrayList<>();
            Executable twoOrders = () -> Collections.addAll(results, serve(new2), serve(new2));
            Race race = Race.run(this::expire, () -> false, into(results, new1), twoOrders);
            assertInstanceOf(LockLostException.class, race.a);
            assertEquals(List.of("ORDER-1", "ORDER-2"), results, race.toString());
            assertEquals(1, database.number("SELECT number FROM last_order"));
        }

        @Test
        void g11WithTheAnnotationAPauseGivesOutDistinctCodes() throws IOException {
            String code = example("zookeeper") + own("after");
            code = replace(replace(code, "orderLock.lock();", ""), "orderLock.unlock();", "");
            String annotations = "@dev.fencelock.spring.Locked(value = \"order-code\", fence = true) " + TRANSACTIONAL;
            Release fenced = release(replace(code, "public String next", annotations + " public String next"));
            App paused = fenced.start(app());
            App next = fenced.start(app());
            List<Object> results = new CopyOnWriteArrayList<>();
            Race race = Race.run(this::expire, database::hasWaiter, into(results, paused), into(results, next));
            assertEquals(new HashSet<>(List.of("ORDER-1", "ORDER-2")), new HashSet<>(results), race.toString());
        }
    }
}
