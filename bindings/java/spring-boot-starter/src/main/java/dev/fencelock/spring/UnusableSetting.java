package dev.fencelock.spring;

/** Signals that a Redis or MongoDB client has a setting that fencelock can't copy. */
final class UnusableSetting extends RuntimeException {
    private static final long serialVersionUID = 1L;

    /** Creates the exception. {@code setting} completes the sentence "The bean uses …". */
    UnusableSetting(String setting) {
        super(setting);
    }

    static void rejectIf(boolean isUsed, String setting) {
        if (isUsed) {
            throw new UnusableSetting(setting);
        }
    }
}
