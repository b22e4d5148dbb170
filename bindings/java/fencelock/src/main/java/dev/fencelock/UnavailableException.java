package dev.fencelock;

/** The backend did not reply, or cannot serve locks now. */
public final class UnavailableException extends FencelockException {
    private static final long serialVersionUID = 1L;

    /**
     * Creates an exception, for frameworks and tests.
     *
     * @param message the problem and its fix
     */
    public UnavailableException(String message) {
        super("UNAVAILABLE", message);
    }
}
