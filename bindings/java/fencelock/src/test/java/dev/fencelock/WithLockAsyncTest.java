package dev.fencelock;

import static dev.fencelock.Support.HANG_TIMEOUT;
import static dev.fencelock.Support.awaitFree;
import static dev.fencelock.Support.awaitQueued;
import static java.util.concurrent.CompletableFuture.completedFuture;
import static java.util.concurrent.CompletableFuture.failedFuture;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNotSame;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.Random;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Function;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;

/** The lock of {@code withLockAsync} ends with its work, whatever the caller does. */
class WithLockAsyncTest extends TwoClients {
    private static final String BACKENDS = "dev.fencelock.Support#backends";

    /** Work that runs until the test completes its stage. */
    private static final class Work implements Function<RustLock, CompletionStage<String>> {
        final CompletableFuture<RustLock> held = new CompletableFuture<>();
        final CompletableFuture<String> stage = new CompletableFuture<>();

        @Override
        public CompletionStage<String> apply(RustLock lock) {
            held.complete(lock);
            return stage;
        }
    }

    private static void awaitWarning(ClientTest.Log log, String name, String part) throws Exception {
        Support.awaitTrue(
                () -> log.text.toString().lines().anyMatch(line -> line.contains(name) && line.contains(part)));
    }

    /** Returns the error as a callback gets it. */
    private static Throwable errorOf(CompletableFuture<?> future) {
        return future.handle((value, error) -> error).join();
    }

    @ParameterizedTest
    @MethodSource(BACKENDS)
    void theResultCompletesAfterTheStageAndTheRelease(String backend) {
        Work work = new Work();
        CompletableFuture<String> result = open(backend).withLockAsync(HANG_TIMEOUT, work);
        CompletableFuture<Boolean> wasLocked =
                result.thenApply(any -> other.lock("a").isLocked());
        work.held.join().renew();
        assertFalse(result.isDone());
        work.stage.complete("sold");
        assertFalse(wasLocked.join());
        assertEquals("sold", result.join());
    }

    @ParameterizedTest
    @MethodSource(BACKENDS)
    void theWorkHasTheClassLoaderOfItsCaller(String backend) {
        Thread caller = Thread.currentThread();
        ClassLoader before = caller.getContextClassLoader();
        ClassLoader own = new ClassLoader(before) {};
        caller.setContextClassLoader(own);
        try {
            CompletableFuture<ClassLoader> loader = open(backend)
                    .withLockAsync(
                            HANG_TIMEOUT,
                            held -> completedFuture(Thread.currentThread().getContextClassLoader()));
            assertSame(own, loader.join());
        } finally {
            caller.setContextClassLoader(before);
        }
    }

    @ParameterizedTest
    @MethodSource(BACKENDS)
    void theWorkHasAnotherThreadThanItsCallerAndNoThreadOwnsTheLock(String backend) {
        NamedLock lock = open(backend);
        Thread caller = Thread.currentThread();
        InheritableThreadLocal<String> login = new InheritableThreadLocal<>();
        login.set("caller");
        CompletableFuture<Boolean> reentered = lock.withLockAsync(HANG_TIMEOUT, held -> {
            assertNotSame(caller, Thread.currentThread());
            assertNull(login.get());
            return completedFuture(lock.tryLock());
        });
        assertFalse(reentered.join());
    }

    @ParameterizedTest
    @MethodSource(BACKENDS)
    void g7EachFailureOfTheWorkReleasesAndArrivesUnwrapped(String backend) {
        NamedLock lock = open(backend);
        Error failure = new StackOverflowError();
        List<Function<RustLock, CompletionStage<Object>>> ways = List.of(
                held -> {
                    throw failure;
                },
                held -> failedFuture(failure),
                held -> CompletableFuture.failedStage(failure).thenApply(any -> any));
        for (Function<RustLock, CompletionStage<Object>> work : ways) {
            assertSame(failure, errorOf(lock.withLockAsync(HANG_TIMEOUT, work)));
            assertFalse(lock.isLocked());
        }
        assertEquals(0, failure.getSuppressed().length);

        assertInstanceOf(NullPointerException.class, errorOf(lock.withLockAsync(HANG_TIMEOUT, held -> null)));
        Work cancelled = new Work();
        cancelled.stage.cancel(false);
        assertInstanceOf(CancellationException.class, errorOf(lock.withLockAsync(HANG_TIMEOUT, cancelled)));
        assertFalse(lock.isLocked());
    }

    @ParameterizedTest
    @MethodSource(BACKENDS)
    void aLossFailsTheResultOrIsSuppressed(String backend) {
        NamedLock lock = open(backend);
        assertInstanceOf(
                LockLostException.class,
                errorOf(lock.withLockAsync(HANG_TIMEOUT, held -> completedFuture(other.forceRelease("a")))));

        Exception failure = new IllegalStateException();
        assertSame(failure, errorOf(lock.withLockAsync(HANG_TIMEOUT, held -> {
            other.forceRelease("a");
            return failedFuture(failure).thenApply(any -> any);
        })));
        assertEquals(1, failure.getSuppressed().length);
        assertInstanceOf(LockLostException.class, failure.getSuppressed()[0]);
    }

    @Test
    void workThatOutlastsMaxHoldFindsOut() {
        open("memory");
        NamedLock lock = client.lock("a", LockOptions.defaults().maxHold(Duration.ofMillis(100)));
        assertInstanceOf(LockLostException.class, errorOf(lock.withLockAsync(HANG_TIMEOUT, RustLock::lost)));
    }

    @Test
    void aLossAfterTheCallerHasLeftIsLogged() throws Exception {
        open("redis");
        try (ClientTest.Log log = new ClientTest.Log()) {
            Work work = new Work();
            CompletableFuture<String> result = client.lock("left").withLockAsync(HANG_TIMEOUT, work);
            work.held.join();
            result.cancel(true);
            other.forceRelease("left");
            work.stage.complete("sold");
            awaitWarning(log, "left", "lost");
        }
    }

    @ParameterizedTest
    @MethodSource(BACKENDS)
    void g7ACallerThatLeavesEndsItsWait(String backend) throws Exception {
        NamedLock lock = open(backend);
        Work work = new Work();
        try (RustLock taken = other.acquire("a")) {
            for (boolean cancels : List.of(true, false)) {
                CompletableFuture<String> result = lock.withLockAsync(Duration.ofHours(1), work);
                awaitQueued(other, "a", 1);
                assertTrue(cancels ? result.cancel(true) : result.complete("gave up"));
                awaitQueued(other, "a", 0);
            }
            assertInstanceOf(LockTimeoutException.class, errorOf(lock.withLockAsync(Duration.ZERO, work)));
        }
        awaitFree(other, "a");
        assertFalse(work.held.isDone());
    }

    @ParameterizedTest
    @MethodSource(BACKENDS)
    void aCallerThatLeavesNeitherCancelsNorUnlocksItsWork(String backend) throws Exception {
        NamedLock lock = open(backend);
        for (boolean cancels : List.of(true, false)) {
            Work work = new Work();
            CompletableFuture<String> result = lock.withLockAsync(HANG_TIMEOUT, work);
            RustLock held = work.held.join();
            assertTrue(cancels ? result.cancel(true) : result.complete("gave up"));
            held.renew();
            assertTrue(work.stage.complete("sold"));
            awaitFree(other, "a");
        }
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#promptBackends")
    void g7CancelsThatRaceWithGrantsNeitherOverlapNorLeak(String backend) throws Exception {
        NamedLock lock = open(backend);
        AtomicInteger inside = new AtomicInteger();
        AtomicBoolean wasUnlocked = new AtomicBoolean();
        Random random = new Random(1);
        for (int i = 0; i < 1000; i++) {
            CompletableFuture<Void> result = lock.withLockAsync(HANG_TIMEOUT, held -> {
                boolean isAlone = inside.incrementAndGet() == 1;
                return CompletableFuture.runAsync(() -> {
                    wasUnlocked.compareAndSet(false, !isAlone || !held.isHeld());
                    inside.decrementAndGet();
                });
            });
            LockSupport.parkNanos(random.nextInt(1 << random.nextInt(21)));
            result.cancel(false);
        }
        awaitFree(other, "a");
        assertFalse(wasUnlocked.get());
    }

    @ParameterizedTest
    @MethodSource(BACKENDS)
    void g13ClosingTheClientEndsWaitsButNotTheWork(String backend) {
        NamedLock lock = open(backend);
        Work work = new Work();
        CompletableFuture<String> running = lock.withLockAsync(HANG_TIMEOUT, work);
        work.held.join();
        CompletableFuture<String> waiting = lock.withLockAsync(HANG_TIMEOUT, new Work());
        client.close();
        assertInstanceOf(ClosedException.class, errorOf(waiting));
        assertTrue(other.lock("a").isLocked());
        work.stage.complete("sold");
        assertEquals("sold", running.join());
        assertFalse(other.lock("a").isLocked());
    }

    @Test
    void theWorkCanDetachItsLock() {
        String detached = open("memory")
                .withLockAsync(HANG_TIMEOUT, held -> completedFuture(held.detach()))
                .join();
        other.resume(detached).close();
    }

    @Test
    void invalidArgumentsAcquireNothing() {
        NamedLock lock = open("memory");
        assertThrows(NullPointerException.class, () -> lock.withLockAsync(HANG_TIMEOUT, null));
        assertThrows(NullPointerException.class, () -> lock.withLockAsync(null, new Work()));
        assertInstanceOf(
                InvalidArgumentException.class, errorOf(lock.withLockAsync(Duration.ofSeconds(-1), new Work())));
        assertFalse(lock.isLocked());
    }

    @Test
    @Tag("slow")
    void g7AnOutageNeitherBlocksTheWorksThreadNorFailsTheResult() throws Exception {
        LockOptions longLease = LockOptions.defaults().ttl(Duration.ofMinutes(10));
        try (RedisServer server = new RedisServer();
                ClientTest.Log log = new ClientTest.Log();
                Fencelock own = Fencelock.connect(server.url)) {
            Work work = new Work();
            CompletableFuture<String> result =
                    own.lock("async-outage", longLease).withLockAsync(HANG_TIMEOUT, work);
            Support.awaitTrue(() -> work.stage.getNumberOfDependents() > 0);
            CompletableFuture<Thread> completer = result.thenApply(any -> Thread.currentThread());
            server.freeze();
            long start = System.nanoTime();
            work.stage.complete("sold");
            assertNotSame(Thread.currentThread(), completer.join());
            Support.assertWithin(Duration.ofSeconds(2), Support.since(start));
            assertEquals("sold", result.join());
            awaitWarning(log, "async-outage", "the release continues in the background");
            server.thaw();
            awaitFree(own, "async-outage");
        }
    }
}
