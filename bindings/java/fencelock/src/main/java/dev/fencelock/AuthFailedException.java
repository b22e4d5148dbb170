package dev.fencelock;

/** The backend rejected the credentials, or they lack a permission that the lock needs. */
public final class AuthFailedException extends FencelockException {
    private static final long serialVersionUID = 1L;

    /**
     * Creates an exception, for frameworks and tests.
     *
     * @param message the problem and its fix
     */
    public AuthFailedException(String message) {
        super("AUTH_FAILED", message);
    }
}
