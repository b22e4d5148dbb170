package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;

import dev.fencelock.ClosedException;
import dev.fencelock.Fencelock;
import dev.fencelock.LockInfo.State;
import dev.fencelock.LockOptions;
import dev.fencelock.RustLock;
import jakarta.annotation.PreDestroy;
import java.time.Duration;
import java.time.Instant;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Lock;
import java.util.function.Function;
import net.javacrumbs.shedlock.core.DefaultLockingTaskExecutor;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockProvider;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.boot.test.system.OutputCaptureExtension;
import org.springframework.context.annotation.Bean;
import org.springframework.integration.support.locks.LockRegistry;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.scheduling.concurrent.ThreadPoolTaskExecutor;
import org.springframework.transaction.annotation.Transactional;

/** Tests that a shutdown never frees the lock of a running method. */
class ShutdownTest {
    private static final Duration TTL = Duration.ofSeconds(4);

    public static class Jobs {
        @Locked("#{#name}")
        public void run(String name, Runnable work) {
            work.run();
        }
    }

    public static class FencedJobs {
        @Locked(value = "job", fence = true)
        @Transactional
        public void run(Runnable work) {
            work.run();
        }
    }

    /** An executor that waits for its tasks. Spring creates it before the client, and so would destroy it later. */
    static class Pool extends ThreadPoolTaskExecutor {
        private static final long serialVersionUID = 1L;

        final transient CompletableFuture<Void> isWaiting = new CompletableFuture<>();

        Pool() {
            setWaitForTasksToCompleteOnShutdown(true);
            setAwaitTerminationSeconds(120);
        }

        @Override
        public void destroy() {
            isWaiting.complete(null);
            super.destroy();
        }
    }

    static class OwnClient {
        @Bean
        Fencelock ownClient(@Value("${fencelock.url}") String url) {
            return Fencelock.connect(url);
        }
    }

    static class SharedClient {
        @Bean(destroyMethod = "")
        Fencelock sharedClient() {
            return Fencelock.connect("memory:");
        }
    }

    private interface Way {
        void run(String name, Runnable work);
    }

    private static Way way(String kind, App app) {
        if (kind.equals("annotation")) {
            return app.bean(Jobs.class)::run;
        }
        if (kind.equals("shedlock")) {
            DefaultLockingTaskExecutor tasks = new DefaultLockingTaskExecutor(app.bean(LockProvider.class));
            return (name, work) -> tasks.executeWithLock(
                    work, new LockConfiguration(Instant.now(), name, Duration.ofHours(1), Duration.ZERO));
        }
        Function<Object, Lock> registry = app.bean(LockRegistry.class)::obtain;
        return (name, work) -> {
            Lock lock = registry.apply(name);
            lock.lock();
            try {
                work.run();
            } finally {
                lock.unlock();
            }
        };
    }

    @ParameterizedTest
    @CsvSource({"annotation, false", "annotation, true", "shedlock, false", "registry, false"})
    void aTaskKeepsItsLockWhileSpringWaitsForIt(String kind, boolean hasOwnClient) {
        App prepared = new App().beans(Pool.class, Jobs.class, OwnRegistry.class);
        try (App app = (hasOwnClient ? prepared.beans(OwnClient.class) : prepared).start()) {
            Fencelock client = app.bean(Fencelock.class);
            Pool pool = app.bean(Pool.class);
            Way way = way(kind, app);
            CompletableFuture<State> seen = new CompletableFuture<>();
            Runnable work = () -> {
                Race.spawn(app.context()::close);
                pool.isWaiting.join();
                way.run(
                        "further",
                        () -> seen.complete(app.other().inspect("job").state()));
            };
            CompletableFuture.runAsync(() -> way.run("job", work), pool).join();
            assertEquals(State.HELD, seen.getNow(null));
            Race.await("the client's end", client::isClosed);
        }
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void aTaskCanTakeItsFirstLockWhileSpringWaitsForIt(boolean isLazy) {
        String lazy = "spring.main.lazy-initialization=" + isLazy;
        try (App app = new App().beans(Pool.class, Jobs.class).set(lazy).start()) {
            Pool pool = app.bean(Pool.class);
            Jobs jobs = app.bean(Jobs.class);
            CompletableFuture<Void> done = CompletableFuture.runAsync(
                    () -> {
                        pool.isWaiting.join();
                        jobs.run(
                                "job",
                                () -> assertEquals(
                                        State.HELD, app.other().inspect("job").state()));
                    },
                    pool);
            app.context().close();
            done.join();
        }
    }

    @Test
    void g13AMethodThatOutlastsTheContextKeepsItsLock() {
        try (App app = new App().beans(Jobs.class).start()) {
            Jobs jobs = app.bean(Jobs.class);
            jobs.run("job", () -> {
                assertNull(Race.spawn(app.context()::close).join());
                assertThrows(ClosedException.class, () -> jobs.run("further", () -> fail("it ran")));
                jobs.run(
                        "job",
                        () -> assertEquals(
                                State.HELD, app.other().inspect("job").state()));
                assertEquals(State.HELD, app.other().inspect("job").state());
            });
            assertEquals(State.FREE, app.other().inspect("job").state());
        }
    }

    @Test
    void g13AFencedMethodCommitsAfterTheClientsClose() {
        try (Database database = new Database("postgresql");
                App app = new App(database).beans(FencedJobs.class).start()) {
            FencedJobs jobs = app.bean(FencedJobs.class);
            jobs.run(() -> {
                app.bean(Fencelock.class).close();
                jobs.run(() -> app.bean(JdbcTemplate.class).update("UPDATE product SET stock = 7"));
            });
            assertEquals(7, database.stock());
            assertEquals(State.FREE, app.other().inspect("job").state());
        }
    }

    @Test
    void aClientWithoutADestroyMethodStaysOpen() {
        try (App app = new App().beans(SharedClient.class).start();
                Fencelock client = app.bean(Fencelock.class)) {
            app.context().close();
            assertFalse(client.isClosed());
        }
    }

    @Test
    @ExtendWith(OutputCaptureExtension.class)
    void warningsDuringTheShutdownArePrinted(CapturedOutput output) {
        try (App app =
                new App().beans(Pool.class).set("logging.level.root=warn").start()) {
            Fencelock client = app.bean(Fencelock.class);
            Pool pool = app.bean(Pool.class);
            RustLock held = client.acquire("outlives");
            pool.execute(() -> {
                pool.isWaiting.join();
                client.lock("draining", LockOptions.defaults().maxHold(Duration.ofMillis(100)))
                        .acquire()
                        .lost()
                        .join();
            });
            app.context().close();
            Race.await(
                    "the warnings",
                    () -> output.getAll().contains("draining")
                            && output.getAll().contains("outlives"));
            held.close();
        }
    }

    static class Leader {
        private final RustLock held;

        Leader(Fencelock client) {
            held = client.acquire("leader");
        }

        @PreDestroy
        void stop() {
            held.close();
        }
    }

    static class ForcingLeader {
        private final Fencelock client;

        ForcingLeader(Fencelock client) {
            this.client = client;
            client.lock("leader").lock();
        }

        @PreDestroy
        void stop() {
            client.forceClose();
        }
    }

    @ParameterizedTest
    @ValueSource(classes = {Leader.class, ForcingLeader.class})
    void preDestroyFreesALockForTheApplicationsLife(Class<?> leader) {
        try (App app = new App().beans(leader).start()) {
            assertEquals(State.HELD, app.other().inspect("leader").state());
            assertNull(Race.spawn(app.context()::close).join());
            Race.await("the release", () -> app.other().inspect("leader").state() == State.FREE);
        }
    }

    /** Runs a job that Spring doesn't wait for, so the JVM halts right after the client's close. */
    static final class CutOff {
        private CutOff() {}

        public static void main(String[] arguments) {
            App app = new App().set("logging.level.root=warn", "spring.main.register-shutdown-hook=true");
            app.start().bean(Locks.class).run("unfinished", () -> {
                System.out.println("running");
                new CompletableFuture<>().join();
            });
        }
    }

    @Test
    @Tag("slow")
    void afterASigtermTheLogNamesTheHeldLock() throws Exception {
        try (Jvm jvm = new Jvm(Jvm.classPath(), CutOff.class.getName())) {
            jvm.awaitLine("running");
            jvm.terminate();
            jvm.awaitLine("unfinished");
        }
    }

    /**
     * Runs a job that lasts for three ttls after Spring has closed the client. The shutdown waits for a line
     * on standard input, so the test decides when the process exits. With "endless", the job never ends.
     */
    static final class Program {
        private Program() {}

        public static void main(String[] arguments) {
            App app = new App().beans(Jobs.class);
            app.set("fencelock.url=" + arguments[0], "spring.main.register-shutdown-hook=true");
            app.set("fencelock.ttl=" + TTL.toMillis() + "ms").start();
            Fencelock client = app.bean(Fencelock.class);
            SpringApplication.getShutdownHandlers().add(() -> assertNull(Race.errorOf(System.in::read)));
            app.bean(Jobs.class).run(arguments[1], () -> {
                System.out.println("running");
                Race.await("the client's close", client::isClosed);
                assertNull(Race.errorOf(() -> Thread.sleep(3 * TTL.toMillis())));
                System.out.println("worked until " + System.currentTimeMillis());
                if (arguments[2].equals("endless")) {
                    new CompletableFuture<>().join();
                }
            });
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"finite", "endless"})
    @Tag("slow")
    void g13AfterASigtermTheRivalEntersWhenTheWorkOrTheProcessEnds(String job) throws Exception {
        String url = Database.serverUrl("redis");
        String name = UUID.randomUUID().toString();
        try (Fencelock rival = Fencelock.connect(url);
                Jvm jvm = new Jvm(Jvm.classPath(), Program.class.getName(), url, name, job)) {
            jvm.awaitLine("running");
            CompletableFuture<Long> entered = rival.lock(name).acquireAsync().thenApply(held -> {
                long now = System.currentTimeMillis();
                held.close();
                return now;
            });
            Race.await("the rival's wait", () -> rival.inspect(name).queue().size() == 1);
            jvm.terminate();
            long ended = Long.parseLong(jvm.awaitLine("worked until ").replaceAll("\\D", ""));
            if (job.equals("endless")) {
                assertFalse(entered.isDone());
                ended = System.currentTimeMillis();
                jvm.process.getOutputStream().close();
            }
            // Without a release, the lease would last for two thirds of its ttl or more.
            long delay = entered.get(60, TimeUnit.SECONDS) - ended;
            assertTrue(delay >= 0 && delay < TTL.toMillis() * 6 / 10, "the rival entered after " + delay + " ms");
            jvm.process.getOutputStream().close();
            assertEquals(128 + 15, jvm.process.waitFor());
        }
    }
}
