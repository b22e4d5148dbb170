package dev.fencelock;

/** The lock's key contains other data, which fencelock has left untouched. */
public final class ConflictException extends FencelockException {
    private static final long serialVersionUID = 1L;

    /**
     * Creates an exception, for frameworks and tests.
     *
     * @param message the problem and its fix
     */
    public ConflictException(String message) {
        super("CONFLICT", message);
    }
}
