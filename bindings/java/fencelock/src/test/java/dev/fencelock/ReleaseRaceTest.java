package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertFalse;

import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** A release frees the native handle, which another thread may be about to use. */
@Tag("slow")
class ReleaseRaceTest extends TwoClients {
    private static final int ROUNDS = 20_000;

    private void raceWithClose(Consumer<RustLock> call) throws Exception {
        NamedLock lock = open("memory");
        AtomicReference<RustLock> current = new AtomicReference<>(lock.acquire());
        current.get().close();
        AtomicBoolean isOver = new AtomicBoolean();
        Support.Threads threads = new Support.Threads();
        Thread racer = threads.start(() -> {
            while (!isOver.get()) {
                call.accept(current.get());
            }
        });
        try {
            for (int i = 0; i < ROUNDS && racer.isAlive(); i++) {
                try (RustLock held = lock.acquire()) {
                    current.set(held);
                }
                current.get().release();
            }
        } finally {
            isOver.set(true);
        }
        threads.join(Support.HANG_TIMEOUT);
        assertFalse(lock.isLocked());
    }

    @Test
    void releaseAsyncSucceedsAlongsideAnotherRelease() throws Exception {
        raceWithClose(held -> held.releaseAsync().join());
    }

    @Test
    void aRenewalAlongsideAReleaseOnlyFailsWithALoss() throws Exception {
        raceWithClose(held -> {
            try {
                held.lease().renew(null);
            } catch (LockLostException released) {
                // The release came first.
            }
        });
    }
}
