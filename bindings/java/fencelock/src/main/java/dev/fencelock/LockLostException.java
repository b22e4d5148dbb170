package dev.fencelock;

/**
 * The lock was lost: the lease passed its deadline, or the backend no longer has the lease. A lost
 * lock never comes back.
 */
public final class LockLostException extends FencelockException {
    private static final long serialVersionUID = 1L;

    /**
     * Creates an exception, for frameworks and tests.
     *
     * @param message the problem and its fix
     */
    public LockLostException(String message) {
        super("LOST", message);
    }
}
