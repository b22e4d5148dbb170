package dev.fencelock;

/** The backend has other data under the lock's key. fencelock left that data untouched. */
public final class ConflictException extends FencelockException {
    private static final long serialVersionUID = 1L;

    ConflictException(String message) {
        super("CONFLICT", message);
    }
}
