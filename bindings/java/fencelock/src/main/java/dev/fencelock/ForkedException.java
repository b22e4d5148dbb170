package dev.fencelock;

/** The client or lease belongs to the parent of this forked process. A JVM doesn't fork. */
public final class ForkedException extends FencelockException {
    private static final long serialVersionUID = 1L;

    ForkedException(String message) {
        super("FORKED", message);
    }
}
