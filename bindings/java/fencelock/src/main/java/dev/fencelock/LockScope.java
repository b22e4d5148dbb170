package dev.fencelock;

import java.util.Arrays;
import java.util.Collection;
import java.util.List;
import java.util.Objects;
import java.util.TreeSet;

/** The names and the limit of a lock. */
final class LockScope {
    private static final int NO_LIMIT = Integer.MAX_VALUE;

    /** The core's limit. It counts repeats, which the core never sees from here. */
    private static final int MAX_NAMES = 100_000;

    private final List<String> names;
    private final int limit;
    private final boolean isSemaphore;

    LockScope(String name, LockOptions options) {
        this.names = List.of(Objects.requireNonNull(name, "name"));
        this.limit = limit(options);
        this.isSemaphore = options.limit != null;
    }

    LockScope(Collection<String> names, LockOptions options) {
        this.names = sorted(names);
        this.limit = limit(options);
        this.isSemaphore = options.limit != null;
    }

    private static List<String> sorted(Collection<String> names) {
        Objects.requireNonNull(names, "names");
        TreeSet<String> sorted = new TreeSet<>(LockScope::compareBytes);
        int count = 0;
        for (String name : names) {
            if (++count > MAX_NAMES) {
                throw new InvalidArgumentException("too many names for one lock; expected up to " + MAX_NAMES);
            }
            sorted.add(Objects.requireNonNull(name, "name"));
        }
        return List.copyOf(sorted);
    }

    private static int compareBytes(String first, String second) {
        return Arrays.compareUnsigned(Arguments.utf8(first, "name"), Arguments.utf8(second, "name"));
    }

    private static int limit(LockOptions options) {
        if (options.shared) {
            return NO_LIMIT;
        }
        return options.limit == null ? 1 : options.limit;
    }

    /** Returns the names in the order of their bytes, which is the order of their tokens. */
    List<String> names() {
        return names;
    }

    /** Returns the number of leases of a name that may exist at the same time. */
    int limit() {
        return limit;
    }

    /** Returns true if the options have a limit, even 1, so that lowering a limit never admits more work. */
    boolean isSemaphore() {
        return isSemaphore;
    }

    /** Returns the first name, which represents all of them. */
    String name() {
        return names.getFirst();
    }

    /** Returns true if the held lease is at least as exclusive as this scope demands. */
    boolean isSatisfiedBy(LockScope held) {
        return held.limit <= limit;
    }
}
