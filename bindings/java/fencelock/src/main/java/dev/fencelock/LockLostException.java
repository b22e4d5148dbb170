package dev.fencelock;

/**
 * The lock was lost: the lease passed its deadline, or the backend no longer has the lease. A lost
 * lock never comes back.
 */
public final class LockLostException extends FencelockException {
    private static final long serialVersionUID = 1L;

    LockLostException(String message) {
        super("LOST", message);
    }
}
