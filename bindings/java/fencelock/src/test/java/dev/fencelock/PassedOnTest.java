package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Consumer;
import java.util.logging.Handler;
import java.util.logging.LogRecord;
import java.util.logging.StreamHandler;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.junit.jupiter.params.provider.ValueSource;

/** A thread that has passed its lock to a worker can still re-enter it, so the worker's release warns. */
class PassedOnTest extends TwoClients {
    private static final LockOptions READER = LockOptions.defaults().shared();

    private final String name = "passed-on/" + UUID.randomUUID();
    private final List<String> warnings = new CopyOnWriteArrayList<>();
    private volatile Runnable atWarning = () -> {};
    private NamedLock lock;

    private final Handler handler = new StreamHandler() {
        @Override
        public void publish(LogRecord record) {
            if (record.getMessage().contains(name)) {
                warnings.add(record.getMessage());
                atWarning.run();
            }
        }
    };

    @BeforeEach
    void listen() {
        open("memory");
        lock = client.lock(name);
        Native.LOG.addHandler(handler);
    }

    @AfterEach
    void stopListening() {
        Native.LOG.removeHandler(handler);
    }

    private static void inWorker(Runnable work) {
        CompletableFuture.runAsync(work, task -> new Thread(task).start()).join();
    }

    static List<Consumer<RustLock>> endings() {
        return List.of(
                RustLock::close, RustLock::release, held -> held.releaseAsync().join());
    }

    @ParameterizedTest
    @MethodSource("endings")
    void g1AWorkerWarnsOnceIfTheThreadHasReentered(Consumer<RustLock> end) {
        RustLock passed = lock.acquire();
        lock.lock();
        inWorker(() -> end.accept(passed));
        inWorker(() -> end.accept(passed));
        lock.unlock();
        assertEquals(1, warnings.size());
        assertTrue(warnings.get(0).contains("tryAcquireAsync"), warnings.get(0));
        assertFalse(lock.isLocked());
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void g1TwoWorkersWarnInEitherOrder(boolean firstEndsFirst) {
        try (RustLock outer = lock.acquire()) {
            for (NamedLock again : List.of(lock, client.lock(name, READER))) {
                warnings.clear();
                RustLock first = lock.acquire();
                RustLock second = again.acquire();
                inWorker((firstEndsFirst ? first : second)::close);
                inWorker((firstEndsFirst ? second : first)::close);
                assertEquals(1, warnings.size());
            }
            assertTrue(outer.isHeld());
        }
    }

    @ParameterizedTest
    @MethodSource("endings")
    void g7AHandlerThatThrowsLeavesNoLockHeld(Consumer<RustLock> end) throws Exception {
        atWarning = () -> {
            throw new IllegalStateException();
        };
        RustLock first = lock.acquire();
        inWorker(lock.acquire()::close);
        CompletableFuture.runAsync(() -> end.accept(first), task -> new Thread(task).start())
                .exceptionally(error -> null)
                .join();
        assertEquals(1, warnings.size());
        other.lock(name).acquire(Support.HANG_TIMEOUT).close();
    }

    @Test
    void holdsThatDoNotOverlapInWorkersAreQuiet() {
        RustLock only = lock.acquire();
        lock.acquire().close();
        inWorker(only::close);

        RustLock outer = lock.acquire();
        inWorker(lock.acquire()::close);
        RustLock inner = lock.acquire();
        outer.close();
        inner.close();
        assertEquals(List.of(), warnings);
    }

    @Test
    void g1WithALimitOfOneOnlyTryLockReenters() {
        NamedLock one = client.lock(name, LockOptions.defaults().limit(1));
        RustLock passed = one.tryAcquire().orElseThrow();
        assertTrue(one.tryAcquire().isEmpty());
        inWorker(passed::close);
        assertTrue(one.tryLock() && one.tryLock());
    }

    @Test
    void readersAreQuiet() {
        RustLock first = client.lock(name, READER).acquire();
        RustLock second = client.lock(name, READER).acquire();
        inWorker(first::close);
        inWorker(second::close);
        assertEquals(List.of(), warnings);
    }

    @Test
    void g1TheRemedyOfTheWarningExcludesTheThreadItself() {
        RustLock passed = lock.tryAcquireAsync().join().orElseThrow();
        assertTrue(lock.tryAcquireAsync().join().isEmpty());
        inWorker(passed::close);
        assertEquals(List.of(), warnings);
    }
}
