package dev.fencelock;

import java.time.Duration;

/** Reads {@link LockOptions}. This class is public only for the Spring starter, and can change in any release. */
public final class OptionValues {
    private OptionValues() {}

    /** Returns the ttl, or null if it isn't set. */
    public static Duration ttl(LockOptions options) {
        return options.ttl;
    }

    /** Returns the timeout, or null if it isn't set. */
    public static Duration timeout(LockOptions options) {
        return options.timeout;
    }

    /** Returns true for a reader. */
    public static boolean isShared(LockOptions options) {
        return options.shared;
    }
}
