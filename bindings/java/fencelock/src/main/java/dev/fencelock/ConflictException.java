package dev.fencelock;

/** The backend has other data under the lock's key. fencelock left that data untouched. */
public final class ConflictException extends FencelockException {
    private static final long serialVersionUID = 1L;

    /**
     * Creates an exception, for frameworks and tests.
     *
     * @param message the problem and a remedy
     */
    public ConflictException(String message) {
        super("CONFLICT", message);
    }
}
