package dev.fencelock;

/** The client has been closed. */
public final class ClosedException extends FencelockException {
    private static final long serialVersionUID = 1L;

    /**
     * Creates an exception, for frameworks and tests.
     *
     * @param message the problem and its fix
     */
    public ClosedException(String message) {
        super("CLOSED", message);
    }
}
