package dev.fencelock;

/** An argument, option or URL is not allowed. The message says which values are. */
public final class InvalidArgumentException extends FencelockException {
    private static final long serialVersionUID = 1L;

    /**
     * Creates an exception, for frameworks and tests.
     *
     * @param message the problem and a remedy
     */
    public InvalidArgumentException(String message) {
        super("INVALID_ARGUMENT", message);
    }
}
