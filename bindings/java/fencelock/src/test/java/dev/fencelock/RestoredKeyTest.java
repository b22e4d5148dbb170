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
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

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

    @ParameterizedTest
    @ValueSource(strings = {"isHeld", "isHeldByCurrentThread", "isLost", "remaining", "check", "lost"})
    void g4ARestoredKeyRunsOutOnceItsHolderIsToldOutsideABlock(String sign) throws Exception {
        RustLock held = lock.acquire();
        server.restart();
        assertStaysLocked();
        // Neither call shows the loss, because the restored key makes the lock look held.
        assertTrue(lock.isLocked() && held.toString().contains("not held"));
        assertStaysLocked();
        switch (sign) {
            case "isHeld" -> assertFalse(held.isHeld());
            case "isHeldByCurrentThread" -> assertFalse(lock.isHeldByCurrentThread());
            case "isLost" -> assertTrue(held.isLost());
            case "remaining" -> assertTrue(held.remaining().isZero());
            case "check" -> assertThrows(LockLostException.class, held::check);
            default -> held.lost().get(20, TimeUnit.SECONDS);
        }
        enterAsRival(TTL.plusSeconds(2));
        assertThrows(LockLostException.class, held::close);
    }

    @Test
    void g4AFlushFreesTheNameOfALeaseOutsideABlock() throws Exception {
        NamedLock lasting = client.lock("a", LockOptions.defaults().ttl(Duration.ofMinutes(10)));
        RustLock held = lasting.acquire();
        Reentry.acquire(lasting, null).close();
        RedisServer.command(server.url, "FLUSHDB");
        assertThrows(LockLostException.class, held::renew);
        enterAsRival(TTL);
        assertThrows(LockLostException.class, held::close);
    }

    @Test
    void g1ABlockGetsItsKeyBackAfterAFlush() throws Exception {
        RustLock block = Reentry.acquire(lock, null);
        RedisServer.command(server.url, "FLUSHDB");
        block.lost().get(20, TimeUnit.SECONDS);
        assertStaysLocked();
        assertThrows(LockLostException.class, block::close);
        enterAsRival(Duration.ofSeconds(1));
    }

    @Test
    void g4AThreadThatAcquiresAgainInABlockOutlastsItsRestoredKey() throws Exception {
        RustLock block = Reentry.acquire(lock, null);
        restartUntil(block.lost());
        assertTrue(lock.tryLock(TTL.toSeconds() + 2, TimeUnit.SECONDS));
        lock.unlock();
        assertThrows(LockLostException.class, block::close);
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
