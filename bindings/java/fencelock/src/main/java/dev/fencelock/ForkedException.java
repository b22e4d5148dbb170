package dev.fencelock;

/** The client or lease belongs to the parent of this forked process. A JVM doesn't fork. */
public final class ForkedException extends FencelockException {
    private static final long serialVersionUID = 1L;

    /**
     * Creates an exception, for frameworks and tests.
     *
     * @param message the problem and its fix
     */
    public ForkedException(String message) {
        super("FORKED", message);
    }
}
