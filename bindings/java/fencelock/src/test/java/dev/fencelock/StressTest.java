package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Random;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Tests many threads and many calls. No update is lost, and no lease or handle is left. */
@Tag("slow")
class StressTest {
    /** The options for a server that many tests use at once. */
    private static final ClientOptions LONG_TIMEOUTS =
            ClientOptions.defaults().connectTimeout(Support.HANG_TIMEOUT).requestTimeout(Support.HANG_TIMEOUT);

    private static final Duration STRESS_TIMEOUT = Duration.ofMinutes(4);

    @TempDir
    static Path directory;

    // Handles are counted for the whole process, so the count can fall when the collector frees
    // those of other tests.

    /** A counter that only the lock protects. */
    private int counter;

    @ParameterizedTest
    @ValueSource(strings = {"memory", "redis"})
    void g1TwoHundredThreadsExcludeEachOther(String backend) throws Exception {
        TestHooks.require();
        try (Fencelock client = Fencelock.connect(Support.url(backend, directory))) {
            NamedLock lock = client.lock("a");
            long handles = TestHooks.openHandlesForTest();
            Support.Threads threads = new Support.Threads();
            for (int thread = 0; thread < 200; thread++) {
                threads.start(() -> {
                    for (int i = 0; i < 20; i++) {
                        lock.lock();
                        try {
                            counter++;
                        } finally {
                            lock.unlock();
                        }
                    }
                });
            }
            threads.join(STRESS_TIMEOUT);
            assertEquals(4_000, counter);
            Support.awaitTrue(() -> TestHooks.openHandlesForTest() <= handles);
            Support.awaitFree(client, "a");
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"memory", "file", "redis", "mongodb", "zookeeper"})
    void g7InterruptStormLeavesNothing(String backend) throws Exception {
        TestHooks.require();
        try (Fencelock client = Fencelock.connect(Support.url(backend, directory), LONG_TIMEOUTS)) {
            NamedLock lock = client.lock("a");
            long handles = TestHooks.openHandlesForTest();
            Support.Threads threads = new Support.Threads();
            int[] taken = new int[1];
            List<Thread> workers = java.util.stream.IntStream.range(0, 20)
                    .mapToObj(number -> threads.start(() -> {
                        for (int i = 0; i < 15; i++) {
                            if (take(lock, number % 3)) {
                                counter++;
                                taken[0]++;
                                lock.unlock();
                            }
                        }
                    }))
                    .toList();
            Random random = new Random(7);
            while (workers.stream().anyMatch(Thread::isAlive)) {
                workers.get(random.nextInt(workers.size())).interrupt();
                Thread.sleep(0, 300_000);
            }
            threads.join(STRESS_TIMEOUT);
            assertEquals(taken[0], counter);
            assertTrue(counter > 0);
            Support.awaitFree(client, "a");
            Support.awaitTrue(() -> TestHooks.openHandlesForTest() <= handles);
        }
    }

    /**
     * If the waits were inside native code, the number of processors would limit the number of
     * waiting threads.
     */
    @ParameterizedTest
    @ValueSource(strings = {"memory", "redis"})
    void waitsOfVirtualThreadsPinNoCarrier(String backend) throws Exception {
        ExecutorService virtual = Executors.newVirtualThreadPerTaskExecutor();
        try (Fencelock client = Fencelock.connect(Support.url(backend, directory))) {
            NamedLock lock = client.lock("a");
            lock.lock();
            List<Future<?>> waits = new ArrayList<>();
            for (int i = 0; i < 200; i++) {
                waits.add(virtual.submit(() -> {
                    lock.lock();
                    try {
                        counter++;
                    } finally {
                        lock.unlock();
                    }
                }));
            }
            Support.awaitQueued(client, "a", 200);
            lock.unlock();
            for (Future<?> wait : waits) {
                wait.get(60, TimeUnit.SECONDS);
            }
            assertEquals(200, counter);
        } finally {
            virtual.shutdown();
        }
    }

    private static boolean take(NamedLock lock, int way) {
        try {
            switch (way) {
                case 0 -> lock.lock();
                case 1 -> lock.lockInterruptibly();
                default -> {
                    return lock.tryLock(30, TimeUnit.SECONDS);
                }
            }
            return true;
        } catch (InterruptedException e) {
            return false;
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"memory", "file", "redis", "mongodb", "zookeeper"})
    void g7RandomCancellationsLeaveNothingBehind(String backend) throws Exception {
        TestHooks.require();
        // Some cancellations then meet an open request, and some come too late.
        int latest = backend.equals("mongodb") || backend.equals("zookeeper") ? 8_000_000 : 2_000_000;
        try (Fencelock client = Fencelock.connect(Support.url(backend, directory))) {
            NamedLock lock = client.lock("a");
            long handles = TestHooks.openHandlesForTest();
            Random random = new Random(11);
            int cancelled = 0;
            for (int i = 0; i < 300; i++) {
                // Every second attempt joins the queue, so that its cancellation coincides with the
                // handover.
                RustLock holder = i % 2 == 0 ? null : lock.acquire(Support.HANG_TIMEOUT);
                CompletableFuture<RustLock> future = lock.acquireAsync();
                spin(random.nextInt(latest));
                CompletableFuture<Void> release = null;
                if (holder != null) {
                    release = holder.releaseAsync();
                    spin(random.nextInt(latest / 10));
                }
                if (future.cancel(true)) {
                    cancelled++;
                } else {
                    future.get().release();
                }
                if (release != null) {
                    release.get(20, TimeUnit.SECONDS);
                }
            }
            assertTrue(cancelled > 0);
            Support.awaitFree(client, "a");
            lock.acquire(Support.HANG_TIMEOUT).release();
            Support.awaitTrue(() -> TestHooks.openHandlesForTest() <= handles);
        }
    }

    private static void spin(int nanos) {
        long end = System.nanoTime() + nanos;
        while (System.nanoTime() < end) {
            Thread.onSpinWait();
        }
    }

    /** Returns the resident memory of this process in KiB. */
    private static long residentKib() throws Exception {
        for (String line : Files.readAllLines(Path.of("/proc/self/status"))) {
            if (line.startsWith("VmRSS:")) {
                return Long.parseLong(line.replaceAll("\\D", ""));
            }
        }
        throw new AssertionError("no VmRSS");
    }

    @Test
    void memoryIsFlatOverDistinctNames() throws Exception {
        TestHooks.require();
        try (Fencelock client = Fencelock.connect("memory:")) {
            var sizes = new ArrayList<Long>();
            // The JVM first grows to its normal size. A leak of 100 bytes for each lock grows by
            // 600 KiB in three rounds, each time.
            do {
                assertTrue(sizes.size() < 30, "memory grows: " + sizes + " KiB");
                for (int i = 0; i < 2000; i++) {
                    try (RustLock lock = client.lock(sizes.size() + "/" + i).acquire()) {
                        lock.check();
                    }
                }
                System.gc();
                sizes.add(residentKib());
            } while (sizes.size() < 4 || sizes.get(sizes.size() - 1) - sizes.get(sizes.size() - 4) > 500);
            // The collector frees the handles of locks. The release of a lease frees the lease's
            // own handle.
            Support.awaitTrue(() -> {
                System.gc();
                return TestHooks.openHandlesForTest() < 100;
            });
        }
    }
}
