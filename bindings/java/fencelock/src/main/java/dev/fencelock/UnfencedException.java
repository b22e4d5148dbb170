package dev.fencelock;

/**
 * Work under a lock would run, or has run, outside its fenced transaction. Its committed writes
 * aren't undone, so check before you retry.
 */
public final class UnfencedException extends FencelockException {
    private static final long serialVersionUID = 1L;

    /**
     * Creates an exception, for frameworks and tests.
     *
     * @param message the problem and its fix
     */
    public UnfencedException(String message) {
        super("UNFENCED", message);
    }
}
