package dev.fencelock;

/** The wait for the lock timed out. */
public final class LockTimeoutException extends FencelockException {
    private static final long serialVersionUID = 1L;

    private final transient LockInfo.Holder holder;

    /** The number of waiters ahead of this one; null if unknown. */
    private final Integer ahead;

    /**
     * Creates an exception, for frameworks and tests. Its {@link #holder} and {@link #ahead} are null.
     *
     * @param message the problem and its fix
     */
    public LockTimeoutException(String message) {
        this(message, null, null);
    }

    LockTimeoutException(String message, LockInfo.Holder holder, Integer ahead) {
        super("TIMEOUT", message);
        this.holder = holder;
        this.ahead = ahead;
    }

    /**
     * Returns the holder of the lock at the end of the wait.
     *
     * @return null if the lock was just free, or the backend didn't reply in time
     */
    public LockInfo.Holder holder() {
        return holder;
    }

    /**
     * Returns the number of waiters ahead of this one in the queue.
     *
     * @return null if the backend didn't reply in time
     */
    public Integer ahead() {
        return ahead;
    }
}
