package dev.fencelock;

/**
 * The base class of all fencelock errors. Each has a stable code, and a one-line message that names
 * the lock and suggests a fix. It hides the password of your URL, unless you pass that URL as another
 * argument.
 */
public abstract class FencelockException extends RuntimeException {
    private static final long serialVersionUID = 1L;

    /** The code, which survives serialization. */
    private final String code;

    FencelockException(String code, String message) {
        super(Errors.reword(Errors.shorten(message)));
        this.code = code;
    }

    /**
     * Returns the kind of this error, which is the same in every language.
     *
     * @return a code such as {@code "TIMEOUT"}
     */
    public String code() {
        return code;
    }
}
