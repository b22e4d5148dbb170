package dev.fencelock;

import dev.fencelock.HoldRegistry.Ownership;
import java.time.Duration;
import java.util.Optional;

/**
 * Supports nested calls. This class is public only for the package {@code dev.fencelock.jdbc} and the
 * Spring starter, and can change in any release.
 */
public final class Reentry {
    private Reentry() {}

    /**
     * Returns the number of holds that this thread's next acquire would join. Unlike {@link
     * NamedLock#holdCount}, this doesn't count as reporting a loss to the program.
     */
    public static int depth(NamedLock lock) {
        return lock.client.holdRegistry.depth(lock.scope);
    }

    /**
     * Works like {@link NamedLock#acquire(Duration)}, but even a permit belongs to this thread. For a
     * {@code timeout} of null, the lock's own applies. The caller must always close the result.
     */
    public static RustLock acquire(NamedLock lock, Duration timeout) {
        return Acquisition.WAIT
                .forBlock(lock, timeout, Ownership.THREAD_UNTIL_CLOSE)
                .get()
                .enterBlock();
    }

    /** Works like {@link NamedLock#tryAcquire()}, but even a permit belongs to this thread. */
    public static Optional<RustLock> tryAcquire(NamedLock lock) {
        return Acquisition.TRY.forBlock(lock, null, Ownership.THREAD_UNTIL_CLOSE);
    }
}
