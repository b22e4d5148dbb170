package dev.fencelock;

import java.nio.charset.StandardCharsets;
import java.time.Duration;

/** Reaches what the API hides. This class is public only for the Spring starter, and can change in any release. */
public final class Internals {
    private Internals() {}

    /** Returns the ttl, or null if it isn't set. */
    public static Duration ttl(LockOptions options) {
        return (Duration) options.values.get("ttl");
    }

    /** Returns the timeout, or null if it isn't set. */
    public static Duration timeout(LockOptions options) {
        return (Duration) options.values.get("timeout");
    }

    /** Returns the options of a job that is skipped if its lock is taken, and so outwaits a stalled server. */
    public static LockOptions forJob(LockOptions options) {
        return options.with("job", true);
    }

    /** Records that the caller is sure to close the lock, as a block is, and returns that lock. */
    public static RustLock enterBlock(RustLock held) {
        return held.enterBlock();
    }

    /** Returns true for a reader. */
    public static boolean isShared(LockOptions options) {
        return options.shared;
    }

    /** Describes where the client keeps its locks, without any secret. */
    public static String location(Fencelock client) {
        return new String(Native.location(client.handle), StandardCharsets.UTF_8);
    }
}
