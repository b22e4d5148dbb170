package dev.fencelock;

import java.time.Duration;

/** The options of a transaction under a lock, as an immutable value. */
public final class TransactionOptions {
    private static final TransactionOptions DEFAULTS = new TransactionOptions(null, false);

    final Duration timeout;
    final boolean evictStale;

    private TransactionOptions(Duration timeout, boolean evictStale) {
        this.timeout = timeout;
        this.evictStale = evictStale;
    }

    /**
     * Returns the defaults: the lock's own timeout, and no eviction.
     *
     * @return the defaults
     */
    public static TransactionOptions defaults() {
        return DEFAULTS;
    }

    /**
     * Returns a copy that limits the wait for the lock and for an earlier holder's transaction, but
     * not your work.
     *
     * <p>The wait for a connection counts too, but JDBC can't interrupt that wait, so set your
     * pool's own limit, such as HikariCP's {@code connectionTimeout}.
     *
     * @param timeout 0 to 10 years; null for the {@link LockOptions#timeout timeout} of a {@link
     *     NamedLock}, and forever for a {@link RustLock}
     * @return these options with this timeout
     */
    @CheckReturnValue
    public TransactionOptions timeout(Duration timeout) {
        return new TransactionOptions(timeout, evictStale);
    }

    /**
     * Returns a copy that ends the database session of a holder that has lost the lock and then
     * blocks the fence for a second, so that its transaction rolls back. This has no effect on
     * SQLite and H2.
     *
     * @param evictStale false by default
     * @return these options with this setting
     */
    @CheckReturnValue
    public TransactionOptions evictStale(boolean evictStale) {
        return new TransactionOptions(timeout, evictStale);
    }
}
