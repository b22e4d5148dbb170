package dev.fencelock;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.lang.ref.WeakReference;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Tests the holds of a thread that has lost its lock. */
class LostHoldTest {
    private final String url = Support.url("memory", null);
    private final Fencelock client = Fencelock.connect(url);
    private final NamedLock lock = client.lock("a");

    @AfterEach
    void close() {
        client.forceClose();
    }

    /** Ends this thread's lease. Only another thread finds out. */
    private void lose(NamedLock held) {
        NativeLease lease = client.holdRegistry.lease(held.scope);
        try (Fencelock other = Fencelock.connect(url)) {
            assertTrue(other.forceRelease(held.name()));
        }
        CompletableFuture.runAsync(
                        () -> assertThrows(LockLostException.class, () -> lease.renew(null)),
                        work -> new Thread(work).start())
                .join();
    }

    private List<NamedLock> kinds() {
        return List.of(
                lock,
                client.lock("reader", LockOptions.defaults().shared()),
                client.lock("semaphore", LockOptions.defaults().limit(2)),
                client.lockAll(List.of("x", "y")));
    }

    @ParameterizedTest
    @ValueSource(
            strings = {
                "isHeldByCurrentThread",
                "holdCount",
                "isLocked",
                "check",
                "renew",
                "lost",
                "lock",
                "tryLock",
                "close",
                "isHeld",
                "isLost",
                "remaining"
            })
    void aThreadThatHasFoundOutStartsAfreshAndItsOuterHoldStaysLost(String way) throws Exception {
        for (NamedLock kind : kinds()) {
            kind.lock();
            RustLock inner = Reentry.acquire(kind, Duration.ZERO);
            lose(kind);
            switch (way) {
                case "isHeldByCurrentThread" -> assertFalse(kind.isHeldByCurrentThread());
                case "holdCount" -> assertEquals(0, kind.holdCount());
                // The other names of a lost lease stay locked.
                case "isLocked" ->
                    Support.awaitTrue(
                            () -> kind.isLocked() == (kind.scope.names().size() > 1));
                case "check" -> assertThrows(LockLostException.class, kind::check);
                case "renew" -> assertThrows(LockLostException.class, kind::renew);
                case "lost" -> kind.lost().get(20, SECONDS);
                case "lock" -> assertThrows(LockLostException.class, kind::lock);
                case "tryLock" -> assertThrows(LockLostException.class, kind::tryLock);
                case "close" -> assertThrows(LockLostException.class, inner::close);
                case "isHeld" -> assertFalse(inner.isHeld());
                case "isLost" -> assertTrue(inner.isLost());
                default -> assertEquals(Duration.ZERO, inner.remaining());
            }
            assertTrue(kind.tryLock(20, SECONDS));
            assertEquals(1, kind.holdCount());
            assertTrue(Long.compareUnsigned(kind.token(), inner.token()) > 0);
            assertFalse(inner.isHeld());
            kind.unlock();

            assertFalse(kind.isLocked());
            assertFalse(kind.isHeldByCurrentThread());
            assertEquals(inner.token(), kind.token());
            assertThrows(LockLostException.class, kind::check);
            assertThrows(LockLostException.class, kind::unlock);
        }
    }

    @Test
    void onlyForcingItsOwnTokenCountsAsFindingOut() {
        lock.lock();
        long token = lock.token();
        assertThrows(InvalidArgumentException.class, () -> client.forceRelease("a", -token));
        assertTrue(client.forceRelease("a", token));
        assertTrue(lock.tryLock());
        lose(lock);
        assertFalse(client.forceRelease("a", token));
        assertThrows(LockLostException.class, lock::tryLock);
    }

    @Test
    void loggingALockDoesNotCountAsFindingOut() {
        RustLock held = lock.acquire();
        lose(lock);
        assertTrue(held.toString().contains("not held"));
        assertThrows(LockLostException.class, lock::acquire);
    }

    @Test
    void anOuterHoldNeverReleasesTheNewLease() {
        lock.lock();
        RustLock outer = lock.acquire();
        lose(lock);
        assertFalse(outer.isHeld());
        try (RustLock fresh = lock.acquire()) {
            assertThrows(LockLostException.class, outer::close);
            assertThrows(LockLostException.class, lock::unlock);
            fresh.renew();
        }
        assertThrows(IllegalMonitorStateException.class, lock::unlock);
    }

    @Test
    void aLostReaderCanWriteSeveralNames() {
        NamedLock reader = client.lock("a", LockOptions.defaults().shared());
        reader.lock();
        lose(reader);
        assertFalse(reader.isHeldByCurrentThread());
        client.lockAll(List.of("a", "b")).acquire().close();
        assertThrows(LockLostException.class, reader::unlock);
    }

    /** A new lease could wait for the next holder, which waits for this transaction. */
    @Test
    void g11_aFencedTransactionMustEndFirst() throws Exception {
        lock.lock();
        try (Shop shop = new Shop("h2")) {
            lock.runInTransaction(shop.database, connection -> {
                lose(lock);
                assertFalse(lock.isHeldByCurrentThread());
                assertThrows(LockLostException.class, lock::lock);
            });
            lock.runInTransaction(shop.database, Shop::sell);
            assertEquals(99, shop.stock());
        }
    }

    @Test
    void leasesThatAreNeverUnlockedDoNotPileUp() throws Exception {
        lock.lock();
        WeakReference<NativeLease> first = new WeakReference<>(client.holdRegistry.lease(lock.scope));
        lose(lock);
        for (int run = 0; run < 2; run++) {
            Support.awaitTrue(() -> !lock.isHeldByCurrentThread());
            assertTrue(lock.tryLock(20_000, 100, MILLISECONDS));
        }
        Support.awaitTrue(() -> {
            System.gc();
            return first.get() == null;
        });
    }

    @Test
    void aSweepOnlyForgetsALossThatTheThreadKnows() {
        lock.lock();
        lose(lock);
        client.holdRegistry.sweep();
        assertThrows(LockLostException.class, lock::check);
        client.holdRegistry.sweep();
        assertThrows(IllegalMonitorStateException.class, lock::check);
    }
}
