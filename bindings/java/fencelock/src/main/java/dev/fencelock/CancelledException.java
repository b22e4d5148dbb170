package dev.fencelock;

/**
 * The call was cancelled, or its thread was interrupted, in which case its interrupt flag is set.
 */
public final class CancelledException extends FencelockException {
    private static final long serialVersionUID = 1L;

    /**
     * Creates the exception.
     *
     * @param message the error message
     */
    public CancelledException(String message) {
        super("CANCELLED", message);
    }
}
