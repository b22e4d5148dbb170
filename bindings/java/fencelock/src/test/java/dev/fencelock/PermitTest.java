package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;

/** A semaphore's permits belong to no thread, unless they come from the methods of {@code Lock}. */
class PermitTest extends TwoClients {
    private static final LockOptions ONE = LockOptions.defaults().limit(1);
    private static final LockOptions TWO = LockOptions.defaults().limit(2);

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#backends")
    void g1OneThreadGetsNoMorePermitsThanTheLimit(String backend) {
        open(backend);
        for (NamedLock slots : List.of(client.lock("a", TWO), client.lockAll(List.of("x", "y"), TWO))) {
            RustLock first = slots.acquire();
            RustLock second = slots.tryAcquire().orElseThrow();
            assertNotEquals(first.token(), second.token());
            assertTrue(slots.tryAcquire().isEmpty());
            assertThrows(LockTimeoutException.class, () -> slots.acquire(Duration.ZERO));

            CompletableFuture.runAsync(first::close).join();
            slots.acquire(Support.HANG_TIMEOUT).close();
            second.renew();
            second.close();
            assertFalse(slots.isLocked());
        }
    }

    @Test
    void theMethodsForTheCurrentThreadIgnoreAPermit() {
        NamedLock exclusive = open("memory");
        NamedLock slots = client.lock("a", TWO);
        try (RustLock permit = slots.acquire()) {
            assertFalse(slots.isHeldByCurrentThread());
            assertThrows(IllegalMonitorStateException.class, slots::token);
            String message = assertThrows(IllegalMonitorStateException.class, slots::unlock)
                    .getMessage();
            assertTrue(message.contains("RustLock"), message);
            assertThrows(LockTimeoutException.class, () -> exclusive.acquire(Duration.ZERO));
            assertTrue(permit.isHeld());
        }
    }

    @Test
    void lockReentersItsOwnPermitAndAcquireTakesAnother() {
        open("memory");
        NamedLock slots = client.lock("a", TWO);
        slots.lock();
        assertTrue(slots.tryLock());
        try (RustLock permit = slots.acquire()) {
            assertNotEquals(slots.token(), permit.token());
            slots.lock();
            assertEquals(3, slots.holdCount());
            assertEquals(2, other.inspect("a").holders().size());
        }
    }

    @Test
    void aLostPermitDoesNotFailTheNextOne() {
        open("memory");
        NamedLock slots = client.lock("a", TWO);
        RustLock lost = slots.acquire();
        other.forceRelease("a");
        CompletableFuture.runAsync(
                        () -> assertThrows(LockLostException.class, lost::renew), work -> new Thread(work).start())
                .join();
        slots.acquire().close();
        assertThrows(LockLostException.class, lost::close);
    }

    @Test
    void g1AcquireAsyncDoesNotReenterALimitOfOne() throws Exception {
        open("memory");
        NamedLock slot = client.lock("a", ONE);
        RustLock first = slot.acquireAsync().join();
        CompletableFuture<RustLock> second = slot.acquireAsync();
        Support.awaitQueued(client, "a", 1);
        assertFalse(second.isDone());
        first.close();
        second.join().close();
    }

    @Test
    void g1ALimitOfOneGivesOnePermit() {
        open("memory");
        for (NamedLock slot : List.of(client.lock("a", ONE), client.lockAll(List.of("x", "y"), ONE))) {
            try (RustLock permit = slot.acquire()) {
                assertTrue(slot.tryAcquire().isEmpty());
                assertThrows(LockTimeoutException.class, () -> slot.acquire(Duration.ZERO));
            }
        }
    }

    @Test
    void aTransactionReentersALimitOfOne() throws Exception {
        open("memory");
        NamedLock slot = client.lock("a", ONE.timeout(Support.HANG_TIMEOUT));
        try (Shop shop = new Shop("h2")) {
            slot.lock();
            slot.runInTransaction(shop.database, connection -> assertEquals(2, slot.holdCount()));
        }
    }

    @Test
    void readersReenter() {
        open("memory");
        NamedLock lock = client.lock("a", LockOptions.defaults().shared());
        try (RustLock outer = lock.acquire();
                RustLock inner = lock.tryAcquire().orElseThrow()) {
            assertEquals(2, lock.holdCount());
        }
    }
}
