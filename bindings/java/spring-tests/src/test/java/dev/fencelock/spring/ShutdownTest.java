package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;

import dev.fencelock.Fencelock;
import dev.fencelock.LockInfo.State;
import java.time.Duration;
import java.time.Instant;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.Lock;
import java.util.function.Function;
import net.javacrumbs.shedlock.core.DefaultLockingTaskExecutor;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockProvider;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.SpringApplication;
import org.springframework.context.annotation.Bean;
import org.springframework.integration.support.locks.LockRegistry;
import org.springframework.scheduling.concurrent.ThreadPoolTaskExecutor;

/** Tests that a shutdown never frees the lock of a running method. */
class ShutdownTest {
    public static class Jobs {
        @Locked("#{#name}")
        public void run(String name, Runnable work) {
            work.run();
        }
    }

    /** An executor that waits for its tasks. Spring creates it before the client, and so destroys it later. */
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
        App prepared = new App().beans(Pool.class, Jobs.class);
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
    void aMethodThatOutlastsTheContextKeepsItsLock() {
        try (App app = new App().beans(Jobs.class).start()) {
            Jobs jobs = app.bean(Jobs.class);
            jobs.run("job", () -> {
                assertNull(Race.spawn(app.context()::close).join());
                jobs.run(
                        "further",
                        () -> assertEquals(
                                State.HELD, app.other().inspect("job").state()));
            });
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

    /** Holds a lock forever. At a shutdown, it waits for a line after Spring has closed the context. */
    static final class Program {
        private Program() {}

        public static void main(String[] arguments) {
            App app = new App().beans(Jobs.class);
            app.set("fencelock.url=" + arguments[0], "fencelock.ttl=1h", "spring.main.register-shutdown-hook=true");
            Jobs jobs = app.start().bean(Jobs.class);
            SpringApplication.getShutdownHandlers().add(() -> {
                System.out.println("closed");
                assertNull(Race.errorOf(System.in::read));
            });
            jobs.run(arguments[1], () -> {
                System.out.println("running");
                new CompletableFuture<>().join();
            });
        }
    }

    @Test
    @Tag("slow")
    void afterASigtermTheLockEndsWithTheProcess() throws Exception {
        String url = Database.serverUrl("redis");
        String name = UUID.randomUUID().toString();
        try (Fencelock other = Fencelock.connect(url);
                Jvm jvm = new Jvm(Jvm.classPath(), Program.class.getName(), url, name)) {
            jvm.awaitLine("running");
            jvm.terminate();
            jvm.awaitLine("closed");
            assertEquals(State.HELD, other.inspect(name).state());
            jvm.process.getOutputStream().close();
            assertEquals(128 + 15, jvm.process.waitFor());
            assertEquals(State.FREE, other.inspect(name).state());
        }
    }
}
