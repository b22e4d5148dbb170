package dev.fencelock;

/**
 * The call was cancelled, or its thread was interrupted. After an interrupt, the thread's flag is
 * set.
 */
public final class CancelledException extends FencelockException {
    private static final long serialVersionUID = 1L;

    /**
     * Creates the exception.
     *
     * @param message the text of the error
     */
    public CancelledException(String message) {
        super("CANCELLED", message);
    }
}
