package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;

import dev.fencelock.Fencelock;
import dev.fencelock.NamedLock;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.Lock;
import java.util.function.Consumer;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.springframework.integration.support.locks.LockRegistry;

/** The order of contending callers, on Redis because {@code memory:} is always fair. */
@Tag("slow")
class TurnsTest {
    private final App app = new App()
            .beans(Jobs.class, OwnRegistry.class)
            .set("fencelock.url=" + Database.serverUrl("redis") + "?fl.prefix=" + UUID.randomUUID())
            .start();

    static class Jobs {
        @Locked("job")
        public void run(Runnable body) {
            body.run();
        }

        @Locked(value = "job", fair = true)
        public void runFairly(Runnable body) {
            body.run();
        }
    }

    @AfterEach
    void stop() {
        app.close();
    }

    /** Lets threads contend, and returns whether one got the lock in a turn, with a token that the server doesn't show. */
    private boolean takesTurns(Consumer<Runnable> underLock) {
        NamedLock lock = app.bean(Fencelock.class).lock("job");
        AtomicBoolean sawTurn = new AtomicBoolean();
        Runnable body = () -> sawTurn.compareAndSet(
                false, lock.token() != app.other().inspect("job").token());
        List<CompletableFuture<Throwable>> threads = new ArrayList<>();
        for (int thread = 0; thread < 4; thread++) {
            threads.add(Race.spawn(() -> {
                for (int call = 0; call < 50; call++) {
                    underLock.accept(body);
                }
            }));
        }
        assertThat(threads).map(CompletableFuture::join).containsOnlyNulls();
        return sawTurn.get();
    }

    @Test
    void g5TheAnnotationTakesTurnsUnlessItIsFair() {
        assertThat(takesTurns(app.bean(Jobs.class)::run)).isTrue();
        assertThat(takesTurns(app.bean(Jobs.class)::runFairly)).isFalse();
    }

    @Test
    void g5LocksTakesTurns() {
        assertThat(takesTurns(body -> app.bean(Locks.class).run("job", body))).isTrue();
    }

    @Test
    void g5TheRegistryTakesTurns() {
        Lock lock = app.bean(LockRegistry.class).obtain("job");
        Consumer<Runnable> underLock = body -> {
            lock.lock();
            try {
                body.run();
            } finally {
                lock.unlock();
            }
        };
        assertThat(takesTurns(underLock)).isTrue();
    }
}
