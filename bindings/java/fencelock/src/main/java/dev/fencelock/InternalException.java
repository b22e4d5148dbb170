package dev.fencelock;

/** A bug in fencelock. */
public final class InternalException extends FencelockException {
    private static final long serialVersionUID = 1L;

    InternalException(String message) {
        super("INTERNAL", message);
    }
}
