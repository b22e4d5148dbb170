package dev.fencelock;

/** A bug in fencelock. */
public final class InternalException extends FencelockException {
    private static final long serialVersionUID = 1L;

    /**
     * Creates an exception, for frameworks and tests.
     *
     * @param message the problem and its fix
     */
    public InternalException(String message) {
        super("INTERNAL", message);
    }
}
