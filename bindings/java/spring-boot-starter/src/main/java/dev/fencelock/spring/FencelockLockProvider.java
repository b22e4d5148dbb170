package dev.fencelock.spring;

import dev.fencelock.Fencelock;
import dev.fencelock.FencelockException;
import dev.fencelock.LockOptions;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.CompletionException;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.SimpleLock;

/** Keeps the locks of ShedLock. {@code lockAtMostFor} can be up to 24 h. */
final class FencelockLockProvider implements LockProvider {
    private static final Duration MIN_TTL = Duration.ofMillis(100);

    private final Fencelock client;

    FencelockLockProvider(Fencelock client) {
        this.client = client;
    }

    @Override
    public Optional<SimpleLock> lock(LockConfiguration configuration) {
        Duration atMost = configuration.getLockAtMostFor();
        Duration ttl = atMost.compareTo(MIN_TTL) < 0 ? MIN_TTL : atMost;
        LockOptions options =
                LockOptions.defaults()
                        .ttl(ttl)
                        .renew(false)
                        .minHold(configuration.getLockAtLeastFor());
        try {
            // The lock belongs to no thread, so the same thread can't acquire it twice.
            return client.lock(configuration.getName(), options)
                    .tryAcquireAsync()
                    .join()
                    .map(held -> () -> held.releaseAsync().exceptionally(ignored -> null).join());
        } catch (CompletionException error) {
            throw error.getCause() instanceof FencelockException ? (FencelockException) error.getCause() : error;
        }
    }
}
