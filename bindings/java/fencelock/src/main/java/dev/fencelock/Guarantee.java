package dev.fencelock;

/**
 * The effect of one kind of failure on the deployment's locks; see {@link Fencelock#guarantees}.
 */
public final class Guarantee extends Value {
    private final String subject;
    private final String safety;
    private final String text;
    private final String remedy;

    /**
     * Creates a value, for tests.
     *
     * @param subject see {@link #subject()}
     * @param safety see {@link #safety()}
     * @param text see {@link #text()}
     * @param remedy see {@link #remedy()}
     */
    public Guarantee(String subject, String safety, String text, String remedy) {
        this.subject = subject;
        this.safety = safety;
        this.text = text;
        this.remedy = remedy;
    }

    /** {@return the event, such as {@code restart}, {@code memory} or {@code failover}} */
    public String subject() {
        return subject;
    }

    /**
     * {@return {@code safe}, {@code unknown} or {@code risk}} At {@code risk}, a lock can be lost
     * early, so that two holders overlap, or no lock can be acquired.
     */
    public String safety() {
        return safety;
    }

    /** {@return the consequence, in one sentence} */
    public String text() {
        return text;
    }

    /** {@return the command or setting that improves the guarantee; null if there is none} */
    public String remedy() {
        return remedy;
    }
}
