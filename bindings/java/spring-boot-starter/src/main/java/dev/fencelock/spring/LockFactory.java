package dev.fencelock.spring;

import dev.fencelock.Fencelock;
import dev.fencelock.Internals;
import dev.fencelock.LockOptions;
import dev.fencelock.NamedLock;
import dev.fencelock.spring.autoconfigure.FencelockProperties;
import java.util.List;

/** Creates the locks of {@link Locked} and {@link Locks}. It's a separate bean so that a test can mock {@code Locks}. */
final class LockFactory {
    final FencelockProperties properties;

    private final Fencelock client;

    LockFactory(Fencelock client, FencelockProperties properties) {
        this.client = client;
        this.properties = properties;
    }

    /** Checks the names and the options, and returns their lock without acquiring it. */
    NamedLock lock(List<String> names, LockOptions options) {
        LockOptions withTtl = Internals.ttl(options) == null ? options.ttl(properties.getTtl()) : options;
        return names.size() == 1 ? client.lock(names.getFirst(), withTtl) : client.lockAll(names, withTtl);
    }
}
