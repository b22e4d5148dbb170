package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.fencelock.LockInfo.State;
import dev.fencelock.LockLostException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BooleanSupplier;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.retry.annotation.Backoff;
import org.springframework.retry.annotation.EnableRetry;
import org.springframework.retry.annotation.Retryable;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.util.ReflectionUtils;

/** Runs the recipe for a scheduled job. Public, because the recipe is in another package and uses {@link Carts}. */
public class ScheduledJobTest {
    private static final String AROUND = String.join(
            "\n",
            "import dev.fencelock.Fencelock;",
            "import dev.fencelock.spring.*;",
            "import java.time.Duration;",
            "import org.springframework.beans.factory.annotation.Autowired;",
            "import org.springframework.scheduling.annotation.*;",
            "@EnableScheduling",
            "public class Orders {",
            "    @Autowired Fencelock client;",
            "    @Autowired ScheduledJobTest.Carts carts;",
            "    %s",
            "}");
    private static final String EACH_SECOND = "* * * * * *";

    /** The work of one batch, which returns true if carts are left. */
    private static volatile BooleanSupplier batch;

    private final AtomicInteger batches = new AtomicInteger();
    private Class<?> job;

    @TempDir
    Path folder;

    public static class Carts {
        @Retryable(backoff = @Backoff(1))
        public boolean deleteOldBatch() {
            return batch.getAsBoolean();
        }
    }

    @EnableRetry(proxyTargetClass = true)
    static class Retries {}

    /** Follows the advice for ZooKeeper. In place of the sleep, it runs {@code rest}. */
    static class JobWithoutMinHold {
        @Autowired
        Sale sale;

        @Locked(value = "nightly", skipIfLocked = true, maxHold = "1h")
        public void run(Runnable work, Runnable rest) {
            try {
                sale.sell(work);
            } finally {
                rest.run();
            }
        }
    }

    static class Sale {
        @Autowired
        JdbcTemplate jdbc;

        @Locked(value = "nightly", fence = true)
        @Transactional
        public void sell(Runnable work) {
            jdbc.update("INSERT INTO sale VALUES (1)");
            work.run();
        }
    }

    private static String recipe(String cron) throws Exception {
        return Release.replace(DocsTest.block(DocsTest.read("../../../core/docs/jobs.md")), "0 0 3 * * *", cron);
    }

    private App appWith(String recipe) throws Exception {
        job = DocsTest.load(folder, String.format(AROUND, recipe));
        return DocsTest.appWith(job, new App().beans(Carts.class));
    }

    private void tick(App app) {
        ReflectionUtils.invokeMethod(ReflectionUtils.findMethod(job, "cleanUp"), app.bean(job));
    }

    @Test
    void theJobRunsOnceForTwoTicks() throws Exception {
        batch = () -> batches.incrementAndGet() < 0;
        try (App app = appWith(recipe(Scheduled.CRON_DISABLED)).start()) {
            tick(app);
            tick(app);
            assertEquals(1, batches.get());

            // The page on testing gives this advice.
            app.other().forceRelease("nightly");
            tick(app);
            assertEquals(2, batches.get());
        }
    }

    @Test
    void aLossStopsTheJobAfterItsBatch() throws Exception {
        String url = Database.serverUrl("redis") + "?fl.request_timeout_ms=60000&fl.prefix=" + UUID.randomUUID();
        try (App app = appWith(recipe(Scheduled.CRON_DISABLED))
                .set("fencelock.url=" + url)
                .start()) {
            batch = () -> {
                app.other().forceRelease("nightly");
                return batches.incrementAndGet() < 10;
            };
            assertThrows(LockLostException.class, () -> tick(app));
            assertEquals(1, batches.get());
        }
    }

    @Test
    void theMigrationGuidesRenewalLastsForTheJobButNotBeyondMinHold() throws Exception {
        String section = Release.section("README.md", "Replace the expiry");
        Matcher call = Pattern.compile("`(client\\.lock\\(name\\).*?)`").matcher(section);
        assertTrue(call.find());
        String renewal = "String name = \"nightly\"; " + call.group(1) + "; while";
        try (App app = appWith(Release.replace(recipe(Scheduled.CRON_DISABLED), "while", renewal))
                .start()) {
            batch = () -> {
                Duration left = app.other().inspect("nightly").ttlLeft();
                assertTrue(left.toMinutes() >= 9, left::toString);
                return batches.incrementAndGet() < 2;
            };
            tick(app);
            assertEquals(2, batches.get());
            assertTrue(app.other().inspect("nightly").ttlLeft().getSeconds() <= 30);
        }
    }

    @Test
    @Tag("slow")
    void maxHoldStopsTheJobAfterItsBatch() throws Exception {
        String recipe = Release.replace(
                recipe(Scheduled.CRON_DISABLED), "minHold = \"30s\", maxHold = \"1h\"", "maxHold = \"2s\"");
        try (App app = appWith(recipe).start()) {
            batch = () -> {
                Race.await("maxHold", () -> app.other().inspect("nightly").state() == State.FREE);
                return batches.incrementAndGet() < 10;
            };
            assertThrows(LockLostException.class, () -> tick(app));
            assertEquals(1, batches.get());
        }
    }

    @Test
    void aBeanThatTheJobCallsIsRetriedUnderTheLock() throws Exception {
        try (App app =
                appWith(recipe(Scheduled.CRON_DISABLED)).beans(Retries.class).start()) {
            batch = () -> {
                batches.addAndGet(app.other().inspect("nightly").state() == State.HELD ? 1 : 100);
                throw new ArithmeticException();
            };
            assertThrows(ArithmeticException.class, () -> tick(app));
            assertEquals(3, batches.get());
        }
    }

    @Test
    void theTransactionOfAnotherBeanEndsWhileTheJobKeepsItsLock() {
        try (Database database = new Database("h2");
                App app = new App(database)
                        .beans(JobWithoutMinHold.class, Sale.class)
                        .start()) {
            JobWithoutMinHold nightly = app.bean(JobWithoutMinHold.class);
            Runnable rest = () -> {
                assertEquals(1, database.sold());
                assertEquals(1, database.fences());
                assertEquals(State.HELD, app.other().inspect("nightly").state());
            };
            nightly.run(() -> assertEquals(0, database.sold()), rest);
            Runnable failing = () -> {
                throw new ArithmeticException();
            };
            assertThrows(ArithmeticException.class, () -> nightly.run(failing, rest));
        }
    }

    @Test
    @Tag("slow")
    void theJobKeepsItsLockThroughAShutdown() throws Exception {
        CompletableFuture<Void> started = new CompletableFuture<>();
        CompletableFuture<Boolean> mayEnd = new CompletableFuture<>();
        batch = () -> {
            started.complete(null);
            return mayEnd.join();
        };
        try (App app = appWith(recipe(EACH_SECOND))
                .with("TaskScheduling", "Lifecycle")
                .set("spring.lifecycle.timeout-per-shutdown-phase=1ms")
                .start()) {
            Race.await("the job", started::isDone);
            // This interrupts the job, and closes the client.
            app.context().close();
            assertEquals(State.HELD, app.other().inspect("nightly").state());
            mayEnd.complete(false);
            Race.await("the release", () -> app.other().inspect("nightly").state() == State.COOLDOWN);
        } finally {
            mayEnd.complete(false);
        }
    }

    @Test
    @Tag("slow")
    void withTheSettingsForAShutdownTheJobFinishes() throws Exception {
        App app = appWith(recipe(EACH_SECOND)).with("TaskScheduling", "Lifecycle");
        Matcher settings =
                Pattern.compile("`(spring\\.task\\.\\S+=\\S+)`").matcher(DocsTest.read("../../../core/docs/deploy.md"));
        while (settings.find()) {
            app.set(settings.group(1));
        }
        AtomicBoolean hasFinished = new AtomicBoolean();
        batch = () -> {
            boolean isInterrupted = Race.errorOf(() -> Thread.sleep(500)) != null;
            hasFinished.set(batches.incrementAndGet() == 4 && !isInterrupted);
            return batches.get() < 4 && !isInterrupted;
        };
        try (App running =
                app.set("spring.lifecycle.timeout-per-shutdown-phase=1ms").start()) {
            Race.await("the job", () -> batches.get() > 0);
            running.context().close();
            assertTrue(hasFinished.get());
        }
    }
}
