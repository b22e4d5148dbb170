package dev.fencelock.spring;

import dev.fencelock.Internals;
import dev.fencelock.LockOptions;
import java.time.Duration;

/** The settings of {@link Locked}, apart from the name. */
final class LockSettings {
    static final LockSettings FENCED = new LockSettings(LockOptions.defaults(), true, null, false);

    final LockOptions options;
    final boolean isFenced;

    /** The timeout, as in {@link Locked#timeout}; null = the time from the properties. */
    final Duration timeout;

    final boolean skipsIfLocked;

    LockSettings(LockOptions options, boolean isFenced, Duration timeout, boolean skipsIfLocked) {
        this.options = options;
        this.isFenced = isFenced;
        this.timeout = timeout;
        this.skipsIfLocked = skipsIfLocked;
    }

    LockSettings withLimit(int limit) {
        return new LockSettings(options.limit(limit), isFenced, timeout, skipsIfLocked);
    }

    /** Returns the settings of a call that waits for a lock without a fence. */
    static LockSettings plain(LockOptions options) {
        return new LockSettings(options, false, Internals.timeout(options), false);
    }
}
