package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;

/** Tests the holds of a thread around a detach. The conformance cases test the lease itself. */
class DetachTest {
    private final Fencelock client = Fencelock.connect(Support.url("memory", null));
    private final NamedLock lock = client.lock("größe/🔒");

    @AfterEach
    void close() {
        client.forceClose();
    }

    @Test
    void g12TheBlockEndsQuietlyAndItsThreadWaitsLikeAnyOther() throws Exception {
        String detached;
        try (RustLock held = lock.acquire()) {
            CompletableFuture<Void> lost = held.lost();
            detached = held.detach();
            assertEquals(0, lock.holdCount());
            assertFalse(lock.tryLock(10, TimeUnit.MILLISECONDS));
            assertThrows(CancellationException.class, () -> lost.get(20, TimeUnit.SECONDS));
        }
        client.resume(detached).close();
        assertTrue(lock.tryLock(20, TimeUnit.SECONDS));
    }

    @Test
    void g12AResumedLockBelongsToItsThread() {
        String detached = lock.acquireAsync().join().detach();
        try (RustLock held = client.resume(detached)) {
            assertThrows(LockLostException.class, () -> client.resume(detached));
            assertEquals(lock.name(), held.name());
            assertTrue(lock.tryLock());
            assertEquals(held.token(), lock.token());
            lock.unlock();
            assertTrue(held.isHeld());
        }
        assertFalse(lock.isLocked());
    }

    @Test
    void g12ALockWithTwoHoldsIsNotDetached() {
        RustLock outer = lock.acquire();
        RustLock inner = lock.acquire();
        assertThrows(InvalidArgumentException.class, inner::detach);
        assertThrows(InvalidArgumentException.class, outer::detach);
        inner.close();
        assertThrows(LockLostException.class, inner::detach);
        client.resume(outer.detach()).close();
    }

    @Test
    void g12ALockIsOnlyDetachedAfterItsFencedTransaction() throws Exception {
        try (Shop shop = new Shop("h2");
                RustLock held = lock.acquire()) {
            held.runInTransaction(
                    shop.database, connection -> assertThrows(InvalidArgumentException.class, held::detach));
            try (RustLock resumed = client.resume(held.detach())) {
                resumed.runInTransaction(shop.database, Shop::sell);
            }
            assertEquals(99, shop.stock());
        }
    }

    @Test
    void g7AnInterruptedDetachKeepsTheHold() {
        try (RustLock held = lock.acquire()) {
            Thread.currentThread().interrupt();
            assertThrows(CancelledException.class, held::detach);
            assertTrue(Thread.interrupted());
            lock.tryAcquire().orElseThrow().close();
        }
        assertFalse(lock.isLocked());
    }
}
