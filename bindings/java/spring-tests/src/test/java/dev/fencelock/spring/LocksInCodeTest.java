package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.fail;

import dev.fencelock.LockInfo;
import dev.fencelock.LockLostException;
import dev.fencelock.LockTimeoutException;
import dev.fencelock.RustLock;
import dev.fencelock.UnfencedException;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.Lock;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.springframework.integration.support.locks.LockRegistry;

/** The beans {@link Locks} and {@link LockRegistry}, in an application without a database. */
class LocksInCodeTest {
    private final App app =
            new App().set("fencelock.ttl=5m", "fencelock.timeout=10ms").start();
    private final Locks locks = app.bean(Locks.class);

    @AfterEach
    void assertFreeAndStop() {
        try (App stopped = app) {
            assertThat(inspect().state()).isEqualTo(LockInfo.State.FREE);
        }
    }

    private LockInfo inspect() {
        return app.other().inspect("job");
    }

    @Test
    void aPlainLockFollowsTheProperties() {
        assertThat(locks.call("job", this::inspect).ttlLeft()).isGreaterThan(Duration.ofMinutes(4));
        try (RustLock taken = app.other().acquire("job")) {
            Checks.fails(LockTimeoutException.class, () -> locks.run("job", () -> fail("ran")), "10 ms");
        }
    }

    @Test
    void aPlainLockIsReentrant() {
        assertThat(locks.call("job", () -> locks.call("job", App::held))).containsExactly("job");
    }

    @Test
    void g7AnExceptionOfTheBodyReleasesThePlainLock() {
        assertThrows(NumberFormatException.class, () -> locks.run("job", () -> Integer.parseInt("many")));
    }

    @Test
    void aPlainLockReportsItsLoss() {
        assertThrows(
                LockLostException.class,
                () -> locks.run("job", () -> app.other().forceRelease("job")));
    }

    @Test
    void aPlainLockRejectsUnfinishedWork() {
        Checks.fails(UnfencedException.class, () -> locks.call("job", CompletableFuture::new), "Finish the work");
    }

    @Test
    void theRegistryFollowsTheTtl() {
        Lock lock = app.bean(LockRegistry.class).obtain("job");
        lock.lock();
        assertThat(inspect().ttlLeft()).isGreaterThan(Duration.ofMinutes(4));
        lock.unlock();
    }
}
