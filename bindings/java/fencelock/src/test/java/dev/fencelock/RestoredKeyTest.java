package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** Tests how long a lease keeps its lock after Redis has forgotten it. */
@Tag("slow")
class RestoredKeyTest {
    private static final Duration TTL = Duration.ofSeconds(3);

    private RedisServer server;
    private Fencelock client;
    private NamedLock lock;

    @BeforeEach
    void start() throws Exception {
        server = new RedisServer();
        client = Fencelock.connect(server.url);
        lock = client.lock("a", LockOptions.defaults().ttl(TTL));
    }

    @AfterEach
    void stop() throws Exception {
        client.forceClose();
        server.close();
    }

    private void restartUntil(CompletableFuture<Void> lost) throws Exception {
        server.restart();
        lost.get(20, TimeUnit.SECONDS);
    }

    private void enterAsRival(Duration timeout) {
        try (Fencelock rival = Fencelock.connect(server.url)) {
            rival.acquire("a", timeout).close();
        }
    }

    private void assertStaysLocked() {
        assertThrows(LockTimeoutException.class, () -> enterAsRival(TTL.multipliedBy(2)));
    }

    @Test
    void g1ARestoredKeyIsRenewedUntilItsBlockEnds() throws Exception {
        CompletableFuture<RustLock> begun = new CompletableFuture<>();
        CompletableFuture<Void> work = new CompletableFuture<>();
        CompletableFuture<Void> block = lock.withLockAsync(TTL, held -> {
            begun.complete(held);
            return work;
        });
        RustLock held = begun.get(20, TimeUnit.SECONDS);
        restartUntil(held.lost());
        assertFalse(held.isHeld());
        assertStaysLocked();
        work.complete(null);
        assertInstanceOf(
                LockLostException.class,
                assertThrows(CompletionException.class, block::join).getCause());
        enterAsRival(Duration.ofSeconds(1));
    }

    @Test
    void g4ARestoredKeyRunsOutOnceHeldWasFalseOutsideABlock() throws Exception {
        lock.lock();
        restartUntil(lock.lost());
        assertThrows(LockLostException.class, lock::check);
        assertStaysLocked();
        assertFalse(lock.isHeldByCurrentThread());
        enterAsRival(TTL.plusSeconds(2));
    }

    @Test
    void g4AHoldThatHeldHasLeftInsideABlockRunsOutAfterThatBlock() throws Exception {
        // Transactions and @Locked acquire like this.
        RustLock block = Reentry.acquire(lock, null);
        lock.lock();
        restartUntil(lock.lost());
        assertFalse(lock.isHeldByCurrentThread());
        assertStaysLocked();
        assertThrows(LockLostException.class, block::close);
        enterAsRival(TTL.plusSeconds(2));
    }

    @Test
    void g4AThreadThatAcquiresAgainOutlastsItsRestoredKey() throws Exception {
        lock.lock();
        restartUntil(lock.lost());
        assertTrue(lock.tryLock(TTL.toSeconds() + 2, TimeUnit.SECONDS));
        lock.unlock();
    }
}
