package dev.fencelock;

/** An argument, option or URL is invalid. The message lists the allowed values. */
public final class InvalidArgumentException extends FencelockException {
    private static final long serialVersionUID = 1L;

    /**
     * Creates an exception, for frameworks and tests.
     *
     * @param message the problem and its fix
     */
    public InvalidArgumentException(String message) {
        super("INVALID_ARGUMENT", message);
    }
}
