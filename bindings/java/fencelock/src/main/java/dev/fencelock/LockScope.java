package dev.fencelock;

import java.util.Arrays;
import java.util.Collection;
import java.util.Comparator;
import java.util.List;
import java.util.Objects;
import java.util.TreeSet;

/**
 * The names and the limit of a lock.
 *
 * @param names the names in the order of their bytes, which is the order of their tokens
 * @param limit the number of leases of a name that may exist at the same time
 */
record LockScope(List<String> names, int limit) {
    private static final int NO_LIMIT = Integer.MAX_VALUE;
    private static final Comparator<String> BY_BYTES =
            Comparator.comparing(name -> Arguments.utf8(name, "name"), Arrays::compareUnsigned);

    LockScope(String name, LockOptions options) {
        this(List.of(Objects.requireNonNull(name, "name")), limit(options));
    }

    LockScope(Collection<String> names, LockOptions options) {
        this(sorted(names), limit(options));
    }

    private static List<String> sorted(Collection<String> names) {
        Objects.requireNonNull(names, "names");
        TreeSet<String> sorted = new TreeSet<>(BY_BYTES);
        names.forEach(name -> sorted.add(Objects.requireNonNull(name, "name")));
        return List.copyOf(sorted);
    }

    private static int limit(LockOptions options) {
        if (options.shared) {
            return NO_LIMIT;
        }
        return options.limit == null ? 1 : options.limit;
    }

    /** Returns the first name, which represents all of them. */
    String name() {
        return names.get(0);
    }

    /** Returns true if the held lease is at least as exclusive as this scope demands. */
    boolean isSatisfiedBy(LockScope held) {
        return held.limit <= limit;
    }
}
