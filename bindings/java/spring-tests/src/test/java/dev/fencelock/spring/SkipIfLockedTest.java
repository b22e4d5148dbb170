package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.fencelock.Fencelock;
import dev.fencelock.LockInfo;
import dev.fencelock.LockTimeoutException;
import dev.fencelock.RustLock;
import dev.fencelock.UnavailableException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.logging.LogLevel;
import org.springframework.boot.logging.LoggingSystem;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.boot.test.system.OutputCaptureExtension;
import org.springframework.scheduling.annotation.Async;
import org.springframework.scheduling.annotation.EnableScheduling;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.scheduling.config.ScheduledTaskHolder;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Methods that make one attempt at their lock. */
@NeedsPostgresql
class SkipIfLockedTest {
    private static Database database;
    private static App app;
    private static Jobs jobs;

    static class Jobs {
        @Locked(value = Race.NAME, skipIfLocked = true, fence = true)
        @Transactional
        public <T> T run(Callable<T> body) throws Exception {
            return body.call();
        }

        @Locked(value = Race.NAME, skipIfLocked = true)
        public Optional<String> optional() {
            return Optional.of("ran");
        }

        @Locked(value = Race.NAME, skipIfLocked = true)
        public boolean primitive() {
            return true;
        }

        @Locked(value = Race.NAME, skipIfLocked = true)
        public Boolean boxed(Boolean result) {
            return result;
        }

        @Async
        @Locked(value = Race.NAME, skipIfLocked = true)
        public CompletableFuture<Boolean> async() {
            return CompletableFuture.completedFuture(true);
        }

        @Locked(value = Race.NAME, timeout = "0s", fence = true)
        @Transactional
        public void submit() {}
    }

    @EnableScheduling
    static class Report {
        static final AtomicInteger RUNS = new AtomicInteger();

        @Scheduled(initialDelay = 3_600_000, fixedRate = 3_600_000)
        @Locked(value = "report", minHold = "1h", skipIfLocked = true)
        public void write() {
            RUNS.incrementAndGet();
        }
    }

    @BeforeAll
    static void start() {
        database = new Database("postgresql");
        app = new App(database).beans(Jobs.class, Shop.class).start();
        jobs = app.bean(Jobs.class);
    }

    @AfterAll
    static void stop() {
        app.close();
        database.close();
    }

    @Test
    @ExtendWith(OutputCaptureExtension.class)
    void aTakenLockSkipsTheMethodQuietly(CapturedOutput output) throws Exception {
        // Another test's application may have reset the levels.
        LoggingSystem.get(getClass().getClassLoader()).setLogLevel("dev.fencelock", LogLevel.INFO);
        try (RustLock taken = app.other().acquire(Race.NAME)) {
            assertThat(jobs.run(() -> "ran")).isNull();
            assertThat(jobs.optional()).isEmpty();
        }
        assertThat(output).doesNotContain(Race.NAME);
        assertThat(jobs.run(() -> "ran")).isEqualTo("ran");
        assertThat(jobs.optional()).contains("ran");
    }

    @Test
    void aSkippedBooleanIsFalse() {
        try (RustLock taken = app.other().acquire(Race.NAME)) {
            assertThat(jobs.primitive()).isFalse();
            assertThat(jobs.boxed(true)).isFalse();
            assertThat(jobs.async().join()).isFalse();
        }
        assertThat(jobs.primitive()).isTrue();
        assertThat(jobs.boxed(true)).isTrue();
        assertThat(jobs.boxed(null)).isNull();
        assertThat(jobs.async().join()).isTrue();
    }

    @Test
    void oneTickOnThreeInstancesRunsOnce() {
        for (int i = 0; i < 3; i++) {
            App instance = new App().beans(Report.class).set("fencelock.url=memory:" + database.name);
            try (App started = instance.start()) {
                assertThat(instance.bean(ScheduledTaskHolder.class).getScheduledTasks())
                        .singleElement()
                        .satisfies(
                                scheduled -> scheduled.getTask().getRunnable().run());
            }
        }
        assertThat(Report.RUNS).hasValue(1);
    }

    @Test
    void theHolderReenters() throws Exception {
        assertThat(jobs.run(() -> jobs.run(jobs::optional))).contains("ran");
        assertThat(app.other().inspect(Race.NAME).state()).isEqualTo(LockInfo.State.FREE);
    }

    @Test
    void theLockLastsThroughTheCallbacksAfterTheCommit() throws Exception {
        List<LockInfo.State> states = new ArrayList<>();
        TransactionSynchronization callback = new TransactionSynchronization() {
            @Override
            public void beforeCompletion() {
                states.add(app.other().inspect(Race.NAME).state());
            }

            @Override
            public void afterCommit() {
                beforeCompletion();
            }
        };
        jobs.run(() -> {
            TransactionSynchronizationManager.registerSynchronization(callback);
            return null;
        });
        assertThat(states).containsExactly(LockInfo.State.HELD, LockInfo.State.HELD);
        assertThat(app.other().inspect(Race.NAME).state()).isEqualTo(LockInfo.State.FREE);
    }

    @Test
    void aTimeoutInTheBodyIsNotASkip() {
        Callable<Object> body = () -> app.bean(Fencelock.class).lock("other").acquire(Duration.ZERO);
        try (RustLock taken = app.other().acquire("other")) {
            assertThatThrownBy(() -> jobs.run(body)).isInstanceOf(LockTimeoutException.class);
        }
    }

    @Test
    void g11_theWinnerWaitsForAnEarlierHoldersCommit() {
        Shop shop = app.bean(Shop.class);
        Race race = Race.run(app, database, () -> jobs.run(shop::sell), () -> jobs.run(shop::sell));
        assertThat(race.b).isNull();
        assertThat(database.sold()).as("%s", race).isEqualTo(1);
    }

    @Test
    void aBlockedFenceIsNotASkip() throws Exception {
        try (App impatient =
                new App(database).beans(Jobs.class).set("fencelock.timeout=0s").start()) {
            Throwable error = jobs.run(() -> {
                app.other().forceRelease(Race.NAME);
                return Race.spawn(() -> impatient.bean(Jobs.class).run(() -> "ran"))
                        .join();
            });
            assertThat(error).isInstanceOf(LockTimeoutException.class).hasMessageContaining("earlier holder");
        }
    }

    @Test
    void anUnreachableBackendIsNotASkip() {
        String url = "fencelock.url=redis://127.0.0.1:1/?fl.connect_timeout_ms=200&fl.request_timeout_ms=200";
        try (App cutOff = new App().beans(Jobs.class).set(url).start()) {
            assertThatThrownBy(cutOff.bean(Jobs.class)::optional).isInstanceOf(UnavailableException.class);
        }
    }

    @Tag("slow")
    @ParameterizedTest
    @ValueSource(strings = {"redis", "mongodb"})
    void aCallNeverMeetsTheLockOfItsPredecessor(String backend) throws Exception {
        String url = Database.serverUrl(backend);
        String option = backend.equals("redis") ? "fl.prefix=" : "fl.collection=fencelock.";
        url += (url.contains("?") ? "&" : "?") + option + database.name;
        try (Database own = new Database("postgresql");
                App instance = new App(own)
                        .beans(Jobs.class)
                        .set("fencelock.url=" + url)
                        .start()) {
            Jobs onBackend = instance.bean(Jobs.class);
            for (int i = 0; i < 30; i++) {
                assertThat(onBackend.run(() -> "ran")).isEqualTo("ran");
                assertThat(onBackend.optional()).isPresent();
                onBackend.submit();
            }
        }
    }
}
