package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import dev.fencelock.Fencelock;
import dev.fencelock.InvalidArgumentException;
import dev.fencelock.LockLostException;
import dev.fencelock.LockOptions;
import dev.fencelock.NamedLock;
import dev.fencelock.RustLock;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** Methods on a thread that loses or detaches their lock. */
class LostLockTest {
    private final App app = new App().beans(Jobs.class).start();
    private final Jobs jobs = app.bean(Jobs.class);
    private final NamedLock lock = app.bean(Fencelock.class).lock("job");
    private final List<String> runs = new ArrayList<>();

    static class Jobs {
        @Locked("job")
        public void run(Runnable body) {
            body.run();
        }

        @Locked(value = "job", maxHold = "1s")
        public void runBriefly(Runnable body) {
            body.run();
        }

        @Locked(value = "job", shared = true)
        public void read(Runnable body) {
            body.run();
        }

        @Locked(value = "job", limit = 5)
        public void runWithPermit(Runnable body) {
            body.run();
        }
    }

    @AfterEach
    void stop() {
        app.close();
    }

    /** Ends this thread's lease. Only another thread finds out. */
    private void lose() {
        RustLock held = lock.acquire();
        app.other().forceRelease("job");
        Runnable notice = () -> {
            assertThrows(LockLostException.class, held::renew);
            assertThrows(LockLostException.class, held::close);
        };
        CompletableFuture.runAsync(notice, work -> new Thread(work).start()).join();
    }

    @Test
    @Tag("slow")
    void g2MaxHoldFreesTheLockOfAMethodThatHangs() {
        Runnable hang = () -> {
            app.other().lock("job").acquire(Duration.ofSeconds(15)).close();
            runs.add("next holder");
        };
        assertThrows(LockLostException.class, () -> jobs.runBriefly(hang));
        jobs.runBriefly(() -> runs.add("next call"));
        assertThat(runs).containsExactly("next holder", "next call");
    }

    @Test
    void g2RenewFindsTheLossOfAReaderOrAPermitWithTheAnnotationsOptions() {
        assertRenewFindsALoss(jobs::read, LockOptions.defaults().shared());
        assertRenewFindsALoss(jobs::runWithPermit, LockOptions.defaults().limit(5));
    }

    private void assertRenewFindsALoss(Consumer<Runnable> method, LockOptions options) {
        NamedLock same = app.bean(Fencelock.class).lock("job", options);
        runs.clear();
        Runnable body = () -> {
            same.renew();
            app.other().forceRelease("job");
            assertThrows(LockLostException.class, same::renew);
            runs.add("stopped");
        };
        assertThrows(LockLostException.class, () -> method.accept(body));
        assertThat(runs).containsExactly("stopped");
    }

    @Test
    void aNestedCallReportsTheLossOnceAndTheOuterCallFails() {
        Runnable outer = () -> {
            lose();
            assertThrows(LockLostException.class, () -> jobs.run(() -> runs.add("unaware")));
            jobs.run(() -> runs.add("afresh"));
        };
        assertThrows(LockLostException.class, () -> jobs.run(outer));
        jobs.run(() -> runs.add("next"));
        assertThat(runs).containsExactly("afresh", "next");
    }

    @Test
    void g12AMethodReentersAResumedLockAndPreventsItsDetach() {
        try (RustLock held =
                app.bean(Fencelock.class).resume(app.other().acquire("job").detach())) {
            jobs.run(() -> assertThrows(InvalidArgumentException.class, held::detach));
            app.other().resume(held.detach()).close();
        }
    }

    @Test
    void aMethodRunsAfterASkippedUnlock() {
        lock.lock();
        lose();
        assertThat(lock.isHeldByCurrentThread()).isFalse();
        jobs.run(lock::check);
        assertThat(lock.isLocked()).isFalse();
    }
}
