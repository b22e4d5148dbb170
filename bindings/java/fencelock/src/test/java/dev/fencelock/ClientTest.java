package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.logging.Handler;
import java.util.logging.LogRecord;
import java.util.logging.Logger;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.junit.jupiter.params.provider.ValueSource;

/** Tests clients, locks and errors, and their behavior in a hostile environment. */
class ClientTest {
    @TempDir
    static Path directory;

    @Test
    void eachErrorKindHasItsOwnClassThatTestsCanConstruct() throws Exception {
        TestHooks.require();
        String[] codes = new String(TestHooks.errorCodesForTest(), StandardCharsets.UTF_8).split(" ");
        assertTrue(codes.length >= 11);
        for (String code : codes) {
            FencelockException error = Errors.of(code, "text");
            assertEquals(code, error.code());
            assertEquals("text", error.getMessage(), "fell to the default");
            assertEquals(
                    code,
                    error.getClass()
                            .getConstructor(String.class)
                            .newInstance("text")
                            .code());
            if (!code.equals("INTERNAL")) {
                assertNotEquals(InternalException.class, error.getClass());
            }
        }
    }

    @Test
    void versionsAgree() throws Exception {
        assertEquals(Fencelock.version(), new String(Native.version(), StandardCharsets.UTF_8));
        String pom = Files.readString(Path.of("pom.xml"));
        assertTrue(pom.contains("<version>" + Fencelock.version() + "</version>"));
    }

    @Test
    void aPanicIsAnInternalError() throws Exception {
        TestHooks.require();
        InternalException error = assertThrows(
                InternalException.class, () -> Call.await((callId, out) -> TestHooks.panicForTest(callId, false, out)));
        assertTrue(error.getMessage().contains("asked for by a test"), error.getMessage());
        CompletableFuture<Object> later = Call.async(
                (callId, out) -> {
                    byte[] details = TestHooks.panicForTest(callId, true, out);
                    Native.cancel(callId);
                    return details;
                },
                reply -> null,
                unwanted -> {});
        ExecutionException failed = assertThrows(ExecutionException.class, () -> later.get(20, TimeUnit.SECONDS));
        assertInstanceOf(InternalException.class, failed.getCause());
    }

    @Test
    void invalidHandlesAreErrors() {
        assertThrows(
                InvalidArgumentException.class,
                () -> Call.await((callId, out) -> Native.close(callId, 12345, false, out)));
        assertThrows(
                InvalidArgumentException.class,
                () -> Call.await((callId, out) -> Native.acquire(callId, 12345, null, Double.NaN, out)));
        assertThrows(
                FencelockException.class, () -> Call.await((callId, out) -> Native.release(callId, -1, false, out)));
        Native.freeLease(77);
        Native.cancel(Long.MIN_VALUE);
        assertFalse(Native.isHeld(0));
    }

    @Test
    void invalidArgumentsAreRejectedBeforeAnyIo() {
        try (Fencelock client = Fencelock.connect("memory:")) {
            assertThrows(NullPointerException.class, () -> client.lock(null));
            assertThrows(NullPointerException.class, () -> client.inspect(null));
            assertThrows(NullPointerException.class, () -> client.lock("a").acquire(null));
            assertThrows(NullPointerException.class, () -> Fencelock.connect((String) null));
            assertThrows(UnsupportedException.class, () -> Fencelock.connect("nonsense:"));
            assertThrows(InvalidArgumentException.class, Fencelock::connect);
            InvalidArgumentException negative = assertThrows(
                    InvalidArgumentException.class, () -> client.lock("a").acquire(Duration.ofMillis(-1500)));
            assertTrue(negative.getMessage().contains("-1.5 s"), negative.getMessage());
        }
    }

    @Test
    void optionsOfAnotherBackendAreRejectedAndALazyClientNeedsNoServer() {
        ClientOptions none = ClientOptions.defaults();
        for (ClientOptions ofServers : List.of(
                none.replicas(1),
                none.replicas("auto"),
                none.restartGrace(Duration.ofSeconds(5)),
                none.longestTtl(Duration.ofSeconds(5)),
                none.username("x"),
                none.password("x"),
                none.tlsCa("x"),
                none.tlsCert("x", "x"),
                none.sentinelAuth("x", "x"))) {
            assertThrows(InvalidArgumentException.class, () -> Fencelock.connect("memory:", ofServers));
        }
        Fencelock.connect("memory:", none.restartGrace(Duration.ZERO)).close();
        Fencelock.connect("redis://127.0.0.1:1/", none.lazy(true)).close();
        String quorum = "redis-quorum://127.0.0.1:1,127.0.0.1:2,127.0.0.1:3/";
        ClientOptions five = none.lazy(true).longestTtl(Duration.ofSeconds(5));
        try (Fencelock client = Fencelock.connect(quorum, five)) {
            assertThrows(InvalidArgumentException.class, () -> client.lock("a"), "30 s are longer");
        }
    }

    @Test
    void nullCredentialsAreUnset() {
        ClientOptions set = ClientOptions.defaults().username("x").password("x");
        // This backend rejects all credentials.
        Fencelock.connect("memory:", set.username(null).password(null)).close();
        ClientOptions withUser = set.sentinelAuth("x", "x");
        assertEquals(null, withUser.sentinelAuth(null, "y").values.get("sentinel_user"));
    }

    @Test
    void theClientAcquiresWithATimeout() {
        try (Fencelock client = Fencelock.connect("memory:")) {
            try (RustLock taken = client.lock("a").acquireAsync().join()) {
                assertThrows(LockTimeoutException.class, () -> client.acquire("a", Duration.ofMillis(1)));
            }
            try (RustLock held = client.acquire("a", Duration.ZERO)) {
                assertTrue(client.lock("a").isHeldByCurrentThread());
            }
        }
    }

    @Test
    void g13AHolderCanReenterAndUnlockAfterTheClose() throws Exception {
        String url = Support.url("memory", directory);
        try (Log log = new Log();
                Fencelock other = Fencelock.connect(url)) {
            Fencelock client = Fencelock.connect(url);
            NamedLock lock = client.lock("still-working");
            lock.lock();
            client.close();
            Support.awaitTrue(() -> log.text.indexOf("still-working") >= 0);
            client.acquire("still-working").close();
            assertThrows(ClosedException.class, () -> client.acquire("b"));
            assertEquals(lock.token(), other.inspect("still-working").token());
            assertTrue(lock.isLocked(), "an exception would skip a guarded unlock");
            lock.unlock();
            Support.awaitFree(other, "still-working");
            assertThrows(ClosedException.class, lock::lock);
            assertThrows(ClosedException.class, lock::isLocked);
        }
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#backends")
    void asyncLocksBelongToNoThread(String backend) throws Exception {
        try (Fencelock client = Fencelock.connect(Support.url(backend, directory))) {
            NamedLock lock = client.lock("a");
            RustLock held = lock.tryAcquireAsync().get(20, TimeUnit.SECONDS).orElseThrow();
            assertTrue(lock.tryAcquire().isEmpty(), "no thread can acquire it again");
            assertTrue(lock.tryAcquireAsync().get(20, TimeUnit.SECONDS).isEmpty());
            assertEquals(held.owner(), client.inspect("a").owner());
            assertEquals(held.token(), client.inspect("a").token());
            assertEquals("a", held.name());
            assertTrue(held.remaining().compareTo(Duration.ofSeconds(5)) > 0);
            held.check();
            held.renew();
            held.release();
            held.release();
            held.close();
            held.releaseAsync().get(20, TimeUnit.SECONDS);
            assertFalse(held.isHeld());
            assertFalse(held.isLost());
            assertEquals(Duration.ZERO, held.remaining());
            assertThrows(LockLostException.class, held::check);
            assertThrows(LockLostException.class, held::renew);
            assertTrue(held.lost().isCancelled());
            Support.awaitFree(client, "a");
            client.acquire("a").close();
            Support.awaitFree(client, "a");
        }
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#promptBackends")
    void g13ClosingEndsWaitsAndOnlyAForcedCloseReleases(String backend) throws Exception {
        String url = Support.url(backend, directory);
        try (Fencelock other = Fencelock.connect(url)) {
            Fencelock client = Fencelock.connect(url);
            NamedLock lock = client.lock("a");
            lock.lock();
            Support.Threads threads = new Support.Threads();
            for (int i = 0; i < 3; i++) {
                threads.start(() -> assertThrows(ClosedException.class, lock::lock));
            }
            Support.awaitQueued(client, "a", 3);
            long start = System.nanoTime();
            client.close();
            Support.assertWithin(Duration.ofMillis(500), Support.since(start));
            client.close();
            assertTrue(client.isClosed());
            threads.join(Support.HANG_TIMEOUT);
            assertEquals(lock.token(), other.inspect("a").token());
            CompletableFuture<Void> lost = lock.lost();
            client.forceClose();
            lost.get(20, TimeUnit.SECONDS);
            assertThrows(LockLostException.class, lock::unlock);
            Support.awaitFree(other, "a");
            assertThrows(ClosedException.class, () -> client.lock("b").lock());
        }
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#promptBackends")
    void closingIsSafeDuringCallsFromTwentyThreads(String backend) throws Exception {
        String url = Support.url(backend, directory);
        for (int round = 0; round < 5; round++) {
            Fencelock client = Fencelock.connect(url);
            boolean forces = round % 2 == 0;
            AtomicInteger calls = new AtomicInteger();
            Support.Threads threads = new Support.Threads();
            for (int number = 0; number < 20; number++) {
                NamedLock lock = client.lock("a/" + number % 4);
                threads.start(() -> {
                    while (true) {
                        try (RustLock held = lock.acquire()) {
                            calls.incrementAndGet();
                        } catch (ClosedException e) {
                            return;
                        } catch (LockLostException e) {
                            assertTrue(forces && client.isClosed());
                        }
                    }
                });
            }
            Support.awaitTrue(() -> calls.get() > 20);
            if (forces) {
                client.forceClose();
            } else {
                client.close();
            }
            threads.join(Support.HANG_TIMEOUT);
        }
    }

    @Test
    @Tag("slow")
    void twentyThreadsCanReleaseOneLock() throws Exception {
        try (Fencelock client = Fencelock.connect("memory:")) {
            for (int round = 0; round < 200; round++) {
                RustLock lease = client.lock("a").acquire(Duration.ZERO);
                Support.Threads threads = new Support.Threads();
                for (int number = 0; number < 20; number++) {
                    threads.start(lease::release);
                }
                threads.join(Support.HANG_TIMEOUT);
            }
        }
    }

    @Test
    @Tag("slow")
    void g2BlockedCallbacksDoNotStopRenewals() throws Exception {
        LockOptions shortTtl = LockOptions.defaults().ttl(Duration.ofMillis(1500));
        try (Fencelock client = Fencelock.connect(Support.url("redis", directory))) {
            RustLock lease = client.lock("a", shortTtl).acquire();
            for (int i = 0; i < 50; i++) {
                client.lock("b" + i).acquireAsync().thenAccept(other -> {
                    long end = System.nanoTime() + 1_900_000_000L;
                    while (System.nanoTime() < end) {
                        Thread.onSpinWait();
                    }
                });
            }
            Thread.sleep(1900);
            assertTrue(lease.isHeld());
            lease.release();
        }
    }

    @Test
    @Tag("slow")
    void g10TryLockEndsInTimeAndTellsABusyLockFromAnOutage() throws Exception {
        try (RedisServer server = new RedisServer();
                Fencelock client = Fencelock.connect(server.url)) {
            NamedLock lock = client.lock("a");
            RustLock holder = lock.acquireAsync().get();
            Duration best = Duration.ofHours(1);
            // This takes the best of many attempts, because a busy machine may pause this process
            // for that long.
            for (int i = 0; i < 40 && best.toMillis() >= 100; i++) {
                long start = System.nanoTime();
                assertFalse(lock.tryLock(50, TimeUnit.MILLISECONDS));
                Duration took = Support.since(start);
                best = took.compareTo(best) < 0 ? took : best;
            }
            assertTrue(best.toMillis() >= 50 && best.toMillis() < 100, best.toString());
            holder.release();
            server.freeze();
            long start = System.nanoTime();
            assertThrows(UnavailableException.class, () -> lock.tryLock(50, TimeUnit.MILLISECONDS));
            Support.assertWithin(Duration.ofMillis(2050), Support.since(start));
            start = System.nanoTime();
            assertThrows(UnavailableException.class, lock::tryLock);
            Support.assertWithin(Duration.ofMillis(2050), Support.since(start));
            server.thaw();
            Support.awaitFree(client, "a");
        }
    }

    @Test
    void g1ALeaseThatARestartHasLostKeepsItsLockUntilItsUnlock() throws Exception {
        try (RedisServer server = new RedisServer();
                Fencelock client = Fencelock.connect(server.url)) {
            NamedLock lock = client.lock("a", LockOptions.defaults().ttl(Duration.ofMinutes(10)));
            lock.lock();
            server.restart();
            lock.lost().get(20, TimeUnit.SECONDS);
            Support.awaitTrue(() ->
                    RedisServer.command(server.url, "EXISTS", "fencelock:a").equals(":1"));
            assertThrows(LockLostException.class, lock::check);
            try (Fencelock rival = Fencelock.connect(server.url)) {
                assertFalse(rival.lock("a").tryLock());
                assertThrows(LockLostException.class, lock::unlock);
                Support.awaitFree(rival, "a");
            }
        }
    }

    @Test
    @Tag("slow")
    void g2AFrozenServerMeansLostByTheDeadline() throws Exception {
        LockOptions shortTtl = LockOptions.defaults().ttl(Duration.ofMillis(500));
        try (RedisServer server = new RedisServer();
                Fencelock client = Fencelock.connect(server.url)) {
            RustLock lease = client.lock("a", shortTtl).acquire();
            server.freeze();
            long start = System.nanoTime();
            lease.lost().get(20, TimeUnit.SECONDS);
            Support.assertWithin(Duration.ofMillis(500), Support.since(start));
            assertFalse(lease.isHeld());
            assertTrue(lease.isLost());
            start = System.nanoTime();
            assertThrows(LockLostException.class, lease::close);
            Support.assertWithin(Duration.ZERO, Support.since(start));
            server.thaw();
        }
    }

    /** Collects the log messages until it is closed. */
    static final class Log extends Handler implements AutoCloseable {
        private final Logger logger = Logger.getLogger("dev.fencelock");
        final StringBuffer text = new StringBuffer();

        Log() {
            logger.addHandler(this);
            logger.setUseParentHandlers(false);
        }

        @Override
        public void publish(LogRecord line) {
            Object[] parameters = line.getParameters();
            text.append(java.text.MessageFormat.format(line.getMessage(), parameters))
                    .append('\n');
        }

        @Override
        public void flush() {}

        @Override
        public void close() {
            logger.removeHandler(this);
            logger.setUseParentHandlers(true);
        }
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    @Tag("slow")
    void g7AForgottenLockIsNamedInAWarningAndStaysHeld(boolean ofThread) throws Exception {
        String url = Support.url("redis", directory);
        String name = "forgotten-" + ofThread;
        Log log = new Log();
        try (Fencelock other = Fencelock.connect(url)) {
            Fencelock client = Fencelock.connect(url);
            // A separate thread acquires the lock. After the thread's end, no stack refers to the
            // lock.
            Support.Threads threads = new Support.Threads();
            NamedLock lock = client.lock(name);
            threads.start(ofThread ? lock::acquire : () -> lock.acquireAsync().get());
            threads.join(Support.HANG_TIMEOUT);
            Support.awaitTrue(() -> {
                System.gc();
                return log.text.indexOf("lock \"" + name + "\"") >= 0;
            });
            assertEquals(LockInfo.State.HELD, other.inspect(name).state());
            client.forceClose();
            Support.awaitFree(other, name);
        } finally {
            log.close();
        }
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    @Tag("slow")
    void g7AnOutageNeitherDelaysNorFailsTheEndOfABlock(boolean unlocks) throws Exception {
        String name = "outage-" + unlocks;
        try (Log log = new Log();
                RedisServer server = new RedisServer();
                Fencelock client = Fencelock.connect(server.url)) {
            NamedLock lock = client.lock(name, LockOptions.defaults().ttl(Duration.ofHours(1)));
            RustLock held = lock.acquire();
            server.freeze();
            long start = System.nanoTime();
            (unlocks ? (AutoCloseable) lock::unlock : held).close();
            Support.assertWithin(Duration.ofSeconds(2), Support.since(start));
            assertFalse(lock.isHeldByCurrentThread());
            Support.awaitTrue(
                    () -> log.text.toString().matches("(?s).*" + name + "[^\n]*continues in the background.*"));
            server.thaw();
            Support.awaitFree(client, name);
        }
    }

    @Test
    @Tag("slow")
    void g7AReleaseAfterTheEndOfABlockRetries() throws Exception {
        ClientOptions quick = ClientOptions.defaults().requestTimeout(Duration.ofMillis(700));
        try (RedisServer server = new RedisServer();
                Fencelock client = Fencelock.connect(server.url, quick)) {
            RustLock held = client.lock("a", LockOptions.defaults().ttl(Duration.ofSeconds(6)))
                    .acquire();
            server.freeze();
            held.close();
            assertThrows(FencelockException.class, held::release);
        }
    }

    @Test
    void warningsReachTheLogger() throws Exception {
        String url = Support.url("redis", directory);
        Log log = new Log();
        LockOptions fixed = LockOptions.defaults().ttl(Duration.ofMillis(200)).renew(false);
        try (Fencelock client = Fencelock.connect(url)) {
            RustLock lease = client.lock("lost/{0}", fixed).acquire();
            // Other tests lose leases at the same time.
            Support.awaitTrue(() -> log.text.indexOf("lease lost (lock=\"lost/{0}\"") >= 0);
            assertTrue(lease.isLost());
        } finally {
            log.close();
        }
    }
}
