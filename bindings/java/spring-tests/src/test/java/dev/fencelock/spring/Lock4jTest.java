package dev.fencelock.spring;

import static java.util.Arrays.asList;
import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.baomidou.lock.LockInfo;
import com.baomidou.lock.LockTemplate;
import com.baomidou.lock.annotation.Lock4j;
import com.baomidou.lock.exception.LockFailureException;
import com.baomidou.lock.executor.RedisTemplateLockExecutor;
import dev.fencelock.LockInfo.State;
import dev.fencelock.RustLock;
import dev.fencelock.UnavailableException;
import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BiConsumer;
import java.util.function.Consumer;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.transaction.annotation.Transactional;

/** Runs the migration guide's executor in the real lock4j, next to lock4j's own executor for Redis. */
@Tag("slow")
class Lock4jTest {
    private static Release release;
    private static App before, after;

    private final String id = UUID.randomUUID().toString();
    private final String key = "lock4j:job#" + id;
    private final Jobs oldJobs = before.bean(Jobs.class);
    private final Jobs newJobs = after.bean(Jobs.class);

    public static class Jobs {
        @Lock4j(name = "job", keys = "#id", acquireTimeout = 20_000)
        public <T> T run(String id, Callable<T> body) throws Exception {
            return body.call();
        }

        @Lock4j(name = "job", keys = "#id", acquireTimeout = 3_600_000)
        public void runPatiently(String id) {}

        @Lock4j(name = "job", keys = "#id", acquireTimeout = 0, expire = 3000, autoRelease = false)
        public void submit(String id) {}

        @Lock4j(name = "job", keys = "#id")
        @Locked("job/#{#id}")
        public void underBothLocks(String id) {}
    }

    /** The methods of the guide's rollout for an old lock inside a transaction. */
    public static class Carts {
        @Transactional
        public void checkout(Runnable body) {
            body.run();
        }

        @Locked("item/#{#ids}")
        @Transactional
        public void lockedCheckout(List<String> ids, Runnable body) {
            body.run();
        }

        @Lock4j(name = "item", keys = "#id", acquireTimeout = 20_000)
        public void underOldLock(String id, Runnable body) {
            body.run();
        }

        @Locked("item/#{#id}")
        public void underNewLock(String id, Runnable body) {
            body.run();
        }
    }

    @BeforeAll
    static void start(@TempDir Path folder) throws IOException {
        release = new Release(folder, Release.example("lock4j"));
        before = release.start(app(), "lock4j.primary-executor=" + RedisTemplateLockExecutor.class.getName());
        after = release.start(app());
    }

    private static App app() {
        return new App()
                .with(App.REDIS, "Lock", "RedisTemplateLock")
                .beans(Jobs.class)
                .withoutUrl(Database.serverUrl("redis") + "?fl.prefix=")
                .set("spring.data.redis.url=" + Database.serverUrl("redis"));
    }

    @AfterAll
    static void stop() throws IOException {
        release.close();
    }

    private State state() {
        return after.other().inspect(key).state();
    }

    @Test
    void g1OldAndNewInstancesLoseNoUpdate() {
        AtomicInteger counter = new AtomicInteger();
        Callable<Integer> increment = () -> {
            int read = counter.get();
            Thread.sleep(10);
            return counter.getAndSet(read + 1);
        };
        List<CompletableFuture<Throwable>> calls = new ArrayList<>();
        for (int i = 0; i < 20; i++) {
            calls.add(Race.spawn(() -> oldJobs.run(id, increment)));
            calls.add(Race.spawn(() -> newJobs.run(id, increment)));
        }
        assertThat(calls).map(CompletableFuture::join).containsOnlyNulls();
        assertThat(counter).hasValue(40);
    }

    /** Counts items as a deployment does, where 0 is the old code. A single item gets no transaction. */
    private static void count(Carts carts, int deployment, List<String> ids, Consumer<String> increment) {
        BiConsumer<String, Runnable> inner = deployment < 2 ? carts::underOldLock : carts::underNewLock;
        Runnable body = () -> ids.forEach(item -> inner.accept(item, () -> increment.accept(item)));
        if (ids.size() == 1 && deployment == 0) {
            body.run();
        } else if (ids.size() == 1) {
            carts.underNewLock(ids.get(0), body);
        } else if (deployment == 0) {
            carts.checkout(body);
        } else {
            carts.lockedCheckout(ids, body);
        }
    }

    @ParameterizedTest
    @ValueSource(ints = {1, 2})
    void g1WithAnOldLockInsideATransactionEachDeploymentRunsNextToTheLast(int deployment) throws Exception {
        Map<String, Integer> counters = new ConcurrentHashMap<>();
        Consumer<String> increment = item -> {
            int read = counters.getOrDefault(item, 0);
            LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(10));
            counters.put(item, read + 1);
        };
        String a = id + "a", b = id + "b";
        try (Database database = new Database("h2");
                App app = release.start(
                        app().with(App.JDBC).beans(Carts.class),
                        "spring.datasource.url=" + database.url,
                        "lock4j.primary-executor=" + RedisTemplateLockExecutor.class.getName())) {
            List<CompletableFuture<Throwable>> calls = new ArrayList<>();
            for (int i = 0; i < 10; i++) {
                int version = deployment - i % 2;
                for (List<String> ids : asList(asList(a, b), asList(b, a), asList(a))) {
                    calls.add(Race.spawn(() -> count(app.bean(Carts.class), version, ids, increment)));
                }
            }
            assertThat(calls).map(CompletableFuture::join).containsOnlyNulls();
            assertThat(counters).containsEntry(a, 30).containsEntry(b, 20);
        }
    }

    @Test
    void theRecipeReplacesTheOldExecutorOnTheSameKey() throws Exception {
        assertThat(oldJobs.run(id, this::state)).isEqualTo(State.FOREIGN);
        assertThat(newJobs.run(id, this::state)).isEqualTo(State.HELD);
        oldJobs.run(id, () -> assertThrows(LockFailureException.class, () -> newJobs.submit(id)));
        newJobs.run(id, () -> assertThrows(LockFailureException.class, () -> oldJobs.submit(id)));
        assertThat(state()).isEqualTo(State.FREE);
    }

    @ParameterizedTest
    @ValueSource(longs = {-1, 10_000, 600_000})
    void g2AKeyGetsTheSameExpiryAsFromLock4j(long expire) {
        // This default is above fencelock's ttl, so the two can't agree by chance.
        App app = release.start(app(), "lock4j.expire=120000");
        LockTemplate template = app.bean(LockTemplate.class);
        StringRedisTemplate redis = app.bean(StringRedisTemplate.class);
        redis.hasKey(key); // connects before the clock runs

        long start = System.nanoTime();
        LockInfo old = template.lock(id, expire, 0, RedisTemplateLockExecutor.class);
        LockInfo held = template.lock(key, expire, 0);
        long oldExpiry = redis.getExpire(id, TimeUnit.MILLISECONDS);
        long expiry = redis.getExpire(key, TimeUnit.MILLISECONDS);
        long elapsed = TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - start) + 2; // both expiries are rounded

        assertThat(state()).isEqualTo(State.HELD);
        assertThat(expiry).isBetween(oldExpiry - elapsed, oldExpiry + elapsed);
        assertThat(template.releaseLock(old)).isTrue();
        assertThat(template.releaseLock(held)).isTrue();
    }

    @Test
    void g2WithoutAReleaseTheLockExcludesItsOwnThreadUntilItExpires() throws Exception {
        newJobs.submit(id);
        assertThrows(LockFailureException.class, () -> newJobs.submit(id));
        assertThat(newJobs.run(id, () -> "ran")).isEqualTo("ran");
    }

    @Test
    void g2TheDefaultExpiryEndsALockOfTheTemplateButNotOfAnAnnotation() throws Exception {
        App app = release.start(app(), "lock4j.expire=2000");
        LockTemplate template = app.bean(LockTemplate.class);
        app.bean(Jobs.class).run(id, () -> {
            LockInfo expiring = template.lock(id);
            app.other().lock(id).acquire(Duration.ofSeconds(20)).close();
            assertThat(template.releaseLock(expiring)).isFalse();
            return assertThat(state()).isEqualTo(State.HELD);
        });
    }

    @Test
    void g13AShutdownLeavesRunningWorkItsLock() {
        App app = release.start(app());
        LockTemplate template = app.bean(LockTemplate.class);
        LockInfo held = template.lock(key);
        app.context().close();
        assertThat(state()).isEqualTo(State.HELD);
        Thread.currentThread().interrupt();
        assertThat(template.releaseLock(held)).isTrue();
        assertThat(Thread.interrupted()).isTrue();
        assertThat(state()).isEqualTo(State.FREE);
    }

    @Test
    void anInterruptEndsTheWaitAsBefore() {
        try (RustLock taken = before.other().acquire(key)) {
            for (Jobs jobs : new Jobs[] {oldJobs, newJobs}) {
                CompletableFuture<Throwable> call = new CompletableFuture<>();
                Thread worker = new Thread(() -> call.complete(Race.errorOf(() -> jobs.runPatiently(id))));
                worker.setDaemon(true);
                worker.start();
                Race.await("the end of the wait", () -> {
                    worker.interrupt();
                    return call.isDone();
                });
                assertThat(call.join()).isNotNull();
            }
        }
    }

    @Test
    void anOutageIsNotATakenLock() {
        App app = release.start(app(), "fencelock.url=redis://127.0.0.1:1/?fl.connect_timeout_ms=200");
        assertThatThrownBy(() -> app.bean(Jobs.class).submit(id)).hasCauseInstanceOf(UnavailableException.class);
    }

    @Test
    void withBothAnnotationsLock4jLocksFirst() {
        CompletableFuture<Throwable> call;
        try (RustLock taken = before.other().acquire("job/" + id)) {
            call = Race.spawn(() -> oldJobs.underBothLocks(id));
            Race.await("lock4j's lock", () -> state() == State.FOREIGN);
            assertThat(call).isNotDone();
        }
        assertThat(call.join()).isNull();
    }
}
