package dev.fencelock;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.LockSupport;
import java.util.logging.Logger;

/**
 * The programs that {@link ExitTest} runs, each in a separate JVM. Their arguments are the program,
 * the URL and the name.
 */
final class Programs {
    /** Keeps objects reachable, so that the garbage collector doesn't free them. */
    private static final List<Object> REACHABLE = new ArrayList<>();

    private Programs() {}

    public static void main(String[] arguments) throws Exception {
        String name = arguments[2];
        if (arguments[0].equals("connecting")) {
            Fencelock.connectAsync(arguments[1], ClientOptions.defaults());
            System.in.read();
            printExitTime();
            return;
        }
        Fencelock client = Fencelock.connect(arguments[1]);
        REACHABLE.add(client);
        LockOptions options = LockOptions.defaults().ttl(Duration.ofSeconds(10));
        NamedLock lock = client.lock(name, options);
        switch (arguments[0]) {
            case "held" -> lock.lock();
            case "block" -> {
                lock.lock();
                System.out.println("held");
                System.in.read();
                lock.unlock();
            }
            case "future" -> REACHABLE.add(lock.acquireAsync().get());
            case "forgotten" -> {
                lock.acquire();
                System.gc();
            }
            case "renewals" -> {
                lock.lock();
                LockOptions shortTtl = LockOptions.defaults().ttl(Duration.ofMillis(4500));
                for (int i = 0; i < 50; i++) {
                    REACHABLE.add(client.lock(name + "/" + i, shortTtl).acquire());
                }
                Thread.sleep(1500); // a third of the ttl: the first renewal
            }
            case "waits" -> {
                lock.lock();
                for (int i = 0; i < 3; i++) {
                    daemon(lock::lock);
                }
                lock.acquireAsync();
                Support.awaitQueued(client, name, 4);
            }
            case "working" -> {
                lock.lock();
                for (int i = 0; i < 4; i++) {
                    NamedLock own = client.lock(name + "/" + i % 3);
                    daemon(() -> {
                        while (true) {
                            own.lock();
                            own.unlock();
                        }
                    });
                }
                Thread.sleep(50);
            }
            case "out-of-memory" -> exhaustMemory(lock);
            case "out-of-memory-at-first-use" -> exhaustMemoryAtFirstUse(client, lock);
            case "lost" -> {
                lock.lock();
                lock.lost().thenRun(() -> System.out.println("lost"));
            }
            case "exit" -> {
                lock.lock();
                // System.exit doesn't wait for this thread, although it isn't a daemon.
                new Thread(() -> client.lock(name).lock()).start();
                Support.awaitQueued(client, name, 1);
                printExitTime();
                System.exit(0);
            }
            case "hook" -> {
                RustLock lease = lock.acquire();
                Runtime.getRuntime().addShutdownHook(new Thread(() -> {
                    lease.check();
                    lease.release();
                    System.out.println("unlocked");
                }));
            }
            case "warning-in-hook" -> Runtime.getRuntime().addShutdownHook(new Thread(Programs::warnWithoutHandlers));
            case "stopped" -> {
                LockOptions shortTtl = LockOptions.defaults().ttl(Duration.ofMillis(500));
                RustLock lease = client.lock(name, shortTtl).acquire();
                long before = System.nanoTime();
                System.out.println(Long.toUnsignedString(lease.token()));
                while (true) {
                    long now = System.nanoTime();
                    if (now - before > 1_000_000_000L) {
                        // This is the first check after the pause.
                        System.out.println(lease.isHeld() + " " + lease.isLost());
                        break;
                    }
                    before = now;
                }
            }
            case "sleeping" -> {
                lock.lock();
                System.out.println("held");
                System.in.read();
            }
            default -> throw new IllegalArgumentException(arguments[0]);
        }
        printExitTime();
    }

    /** Logs a warning after the shutdown hook of {@code java.util.logging} has run. */
    private static void warnWithoutHandlers() {
        while (Logger.getLogger("").getHandlers().length > 0) {
            Thread.yield();
        }
        Native.LOG.warning("a late warning");
    }

    /** Uses up all memory several times, while threads contend for the lock. */
    private static void exhaustMemory(NamedLock lock) throws Exception {
        AtomicBoolean over = new AtomicBoolean();
        CountDownLatch acquired = new CountDownLatch(1);
        CountDownLatch timedOut = new CountDownLatch(1);
        Support.Threads threads = new Support.Threads();
        for (int i = 0; i < 8; i++) {
            threads.start(() -> {
                while (!over.get()) {
                    try {
                        if (lock.tryLock(3, TimeUnit.MILLISECONDS)) {
                            try {
                                Thread.sleep(1);
                            } finally {
                                lock.unlock();
                            }
                            acquired.countDown();
                        } else {
                            timedOut.countDown();
                        }
                    } catch (OutOfMemoryError e) {
                        // The next round may have more memory.
                    }
                }
            });
        }
        // A class of the JDK or of OpenTelemetry stays unusable if it runs out of memory while it
        // initializes. So both outcomes must have happened once.
        acquired.await(Support.HANG_TIMEOUT.toSeconds(), TimeUnit.SECONDS);
        timedOut.await(Support.HANG_TIMEOUT.toSeconds(), TimeUnit.SECONDS);
        List<Object> all = new ArrayList<>(100_000);
        for (int i = 0; i < 5; i++) {
            fillHeap(all);
            LockSupport.parkNanos(50_000_000);
            all.clear();
            Thread.sleep(20);
        }
        over.set(true);
        threads.join(Support.HANG_TIMEOUT);
        // No lock stayed held, and waits still end.
        lock.acquireAsync(Support.HANG_TIMEOUT).get().release();
        lock.acquire(Support.HANG_TIMEOUT).release();
        System.out.println("recovered");
    }

    /** Has no memory for the first unlock of this JVM, nor for the first grant to a waiter. */
    private static void exhaustMemoryAtFirstUse(Fencelock client, NamedLock lock) throws Exception {
        Support.Threads threads = new Support.Threads();
        lock.lock();
        threads.start(() -> {
            try {
                lock.acquire().release();
            } catch (OutOfMemoryError e) {
                // The lock must become free anyway.
            }
        });
        Support.awaitQueued(client, lock.name(), 1);
        List<Object> all = new ArrayList<>(100_000);
        fillHeap(all);
        try {
            lock.unlock();
        } catch (OutOfMemoryError e) {
            // The lock must become free anyway.
        }
        LockSupport.parkNanos(300_000_000);
        all.clear();
        threads.join(Support.HANG_TIMEOUT);
        lock.acquireAsync(Support.HANG_TIMEOUT).get().release();
        System.out.println("recovered");
    }

    /** Adds smaller and smaller objects, until no object at all fits. */
    private static void fillHeap(List<Object> all) {
        for (int size = 1 << 20; size > 0; size >>= 10) {
            try {
                while (true) {
                    all.add(new byte[size]);
                }
            } catch (OutOfMemoryError e) {
                // Continue with the next smaller size.
            }
        }
    }

    private static void printExitTime() {
        System.out.println(System.currentTimeMillis());
    }

    private static void daemon(Support.ThrowingRunnable work) {
        Thread thread = new Thread(() -> {
            try {
                work.run();
            } catch (Exception e) {
                throw new IllegalStateException(e);
            }
        });
        thread.setDaemon(true);
        thread.start();
    }
}
