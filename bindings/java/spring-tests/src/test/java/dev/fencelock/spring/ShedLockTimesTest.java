package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTimeout;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.fencelock.Fencelock;
import dev.fencelock.LockInfo.State;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.UUID;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.function.Supplier;
import java.util.logging.Handler;
import java.util.logging.Level;
import java.util.logging.Logger;
import java.util.logging.SimpleFormatter;
import java.util.logging.StreamHandler;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockExtender;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.spring.annotation.EnableSchedulerLock;
import net.javacrumbs.shedlock.spring.annotation.SchedulerLock;
import net.javacrumbs.shedlock.support.KeepAliveLockProvider;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Tests extensions and long times on every version of ShedLock. {@code ShedLockTest} needs Java 17. */
class ShedLockTimesTest {
    private static final Duration HOUR = Duration.ofHours(1);
    private static final Duration TWO_DAYS = Duration.ofDays(2);

    private final String url = "memory:" + UUID.randomUUID();
    private final Fencelock client = Fencelock.connect(url);
    private final Fencelock other = Fencelock.connect(url);
    private final FencelockLockProvider provider = new FencelockLockProvider(client);

    @EnableSchedulerLock(defaultLockAtMostFor = "1h")
    public static class Jobs {
        @SchedulerLock(name = "job", lockAtMostFor = "2d")
        public State run(Supplier<State> work) {
            LockExtender.extendActiveLock(Duration.ofDays(3), Duration.ZERO);
            return work.get();
        }
    }

    @AfterEach
    void close() {
        client.forceClose();
        other.forceClose();
    }

    private static LockConfiguration job(Duration atMost, Duration atLeast) {
        return new LockConfiguration(Instant.now(), "job", atMost, atLeast);
    }

    private State state() {
        return other.inspect("job").state();
    }

    @Test
    void anAnnotatedJobCanTakeDaysAndExtendItsLock() {
        try (App app = new App().beans(Jobs.class).set("fencelock.url=" + url).start()) {
            assertEquals(State.HELD, app.bean(Jobs.class).run(this::state));
            assertEquals(State.FREE, state());
        }
    }

    @Test
    void aLostLockCannotBeExtended() {
        SimpleLock lock = provider.lock(job(HOUR, Duration.ZERO)).get();
        other.forceRelease("job");
        assertFalse(lock.extend(HOUR, Duration.ZERO).isPresent());
    }

    @Test
    @Tag("slow")
    void aFailedReleaseIsLoggedAndNeitherThrownNorAwaited(@TempDir Path folder) throws IOException {
        Logger logger = Logger.getLogger("dev.fencelock");
        ByteArrayOutputStream log = new ByteArrayOutputStream();
        Handler handler = new StreamHandler(log, new SimpleFormatter());
        logger.setLevel(Level.WARNING);
        logger.addHandler(handler);
        try (OwnServers servers = new OwnServers(folder);
                Fencelock own = Fencelock.connect("redis://127.0.0.1:" + servers.redis())) {
            SimpleLock lock = new FencelockLockProvider(own)
                    .lock(job(HOUR, Duration.ZERO))
                    .get();
            servers.close();
            assertTimeout(Duration.ofSeconds(10), lock::unlock);
            handler.flush();
            assertTrue(log.toString().contains("the release continues in the background"), log.toString());
        } finally {
            logger.removeHandler(handler);
            logger.setLevel(null);
        }
    }

    @Test
    void anExtensionCanShortenTheLock() {
        SimpleLock lock = provider.lock(job(HOUR, Duration.ZERO)).get();
        assertTrue(lock.extend(Duration.ofMillis(1), Duration.ZERO).isPresent());
        Race.await("the lock's end", () -> state() == State.FREE);
    }

    @Test
    void lockAtLeastForOutlastsTheClient() {
        for (Duration atLeast : new Duration[] {HOUR, TWO_DAYS}) {
            try (Fencelock own = Fencelock.connect(url)) {
                new FencelockLockProvider(own)
                        .lock(job(TWO_DAYS, atLeast))
                        .get()
                        .unlock();
                own.forceClose();
            }
            assertFalse(provider.lock(job(HOUR, Duration.ZERO)).isPresent(), atLeast.toString());
            other.forceRelease("job");
        }
    }

    @Test
    void anExtendedLockAtLeastForKeepsTheLock() {
        provider.lock(job(HOUR, Duration.ZERO)).get().extend(HOUR, HOUR).get().unlock();
        assertEquals(State.HELD, state());
    }

    @Test
    void keepAliveExtendsTheLock() {
        ScheduledThreadPoolExecutor timer = new ScheduledThreadPoolExecutor(1);
        try {
            SimpleLock lock = new KeepAliveLockProvider(provider, timer)
                    .lock(job(HOUR, Duration.ZERO))
                    .get();
            Runnable extension = timer.getQueue().peek();
            extension.run();
            assertFalse(((Future<?>) extension).isDone());
            assertEquals(State.HELD, state());
            lock.unlock();
            assertEquals(State.FREE, state());
        } finally {
            timer.shutdownNow();
        }
    }

    @Test
    @Tag("slow")
    void anExtensionOutlastsSeveralTtlsAndThenEnds() {
        long start = System.nanoTime();
        provider.lock(job(Duration.ofSeconds(1), Duration.ZERO)).get().extend(Duration.ofMillis(2500), Duration.ZERO);
        Race.await("the lock's end", () -> state() == State.FREE);
        assertTrue(Duration.ofNanos(System.nanoTime() - start).toMillis() >= 2490);
    }
}
