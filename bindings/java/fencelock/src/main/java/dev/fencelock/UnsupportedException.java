package dev.fencelock;

/** This version can't use the server, the URL scheme or the stored layout. */
public final class UnsupportedException extends FencelockException {
    private static final long serialVersionUID = 1L;

    /**
     * Creates an exception, for frameworks and tests.
     *
     * @param message the problem and its fix
     */
    public UnsupportedException(String message) {
        super("UNSUPPORTED", message);
    }
}
