package dev.fencelock.spring;

import dev.fencelock.Internals;
import dev.fencelock.LockOptions;
import java.time.Duration;

/** The settings of {@link Locked}, apart from the name. A null timeout stands for the time from the properties. */
record LockSettings(LockOptions options, boolean isFenced, Duration timeout, boolean skipsIfLocked) {
    static final LockSettings FENCED = new LockSettings(LockOptions.defaults(), true, null, false);

    LockSettings withLimit(int limit) {
        return new LockSettings(options.limit(limit), isFenced, timeout, skipsIfLocked);
    }

    /** Returns the settings of a call that waits for a lock without a fence. */
    static LockSettings plain(LockOptions options) {
        return new LockSettings(options, false, Internals.timeout(options), false);
    }
}
