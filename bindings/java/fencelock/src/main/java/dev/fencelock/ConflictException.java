package dev.fencelock;

/** The backend has other data in the lock's place. fencelock left that data untouched. */
public final class ConflictException extends FencelockException {
    private static final long serialVersionUID = 1L;

    ConflictException(String message) {
        super("CONFLICT", message);
    }
}
