package dev.fencelock;

import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;

/**
 * Runs the users' callbacks and log handlers. One may block or wait for another, so each gets a
 * thread to itself. If the JVM can start no thread, they wait until a thread is idle or can be started.
 * They never run on the thread that fetches the results, because they may be waiting for a result.
 *
 * <p>Only that thread may call {@link #submit} and {@link #retry}.
 */
final class Callbacks {
    /** The time between two attempts to start a thread. The JVM prints a warning for each failure. */
    private static final long RETRY_MILLIS = 250;

    /** One thread stays, in case the JVM can start no other. */
    private static final ThreadPoolExecutor POOL = new ThreadPoolExecutor(
            1,
            Integer.MAX_VALUE,
            10,
            TimeUnit.SECONDS,
            new SynchronousQueue<>(),
            work -> Daemons.create(work, "fencelock-callback"));

    private static final Queue<Runnable> WAITING = new ConcurrentLinkedQueue<>();
    private static final Runnable RUN_WAITING = Callbacks::runWaiting;

    /** True while a callback may be waiting without a thread that is on its way. */
    private static boolean lacksThreads;

    private static long failedAt;

    private Callbacks() {}

    static void startThread() {
        // This links the queue's code, which needs memory.
        WAITING.add(RUN_WAITING);
        WAITING.poll();
        POOL.prestartCoreThread();
    }

    /** Runs the work as soon as there is a thread for it. After an error, the work never runs. */
    static void submit(Runnable work) {
        WAITING.add(work);
        askForThread(!lacksThreads);
    }

    /** Starts the missing threads. Returns the milliseconds until the next call is due, or 0 for never. */
    static long retry() {
        if (lacksThreads && System.nanoTime() - failedAt >= TimeUnit.MILLISECONDS.toNanos(RETRY_MILLIS)) {
            lacksThreads = false;
            for (int missing = WAITING.size(); missing > 0 && !lacksThreads && !WAITING.isEmpty(); missing--) {
                askForThread(true);
            }
        }
        return lacksThreads ? RETRY_MILLIS : 0;
    }

    private static void askForThread(boolean mayStartOne) {
        try {
            if (mayStartOne) {
                POOL.execute(RUN_WAITING);
            } else {
                POOL.getQueue().offer(RUN_WAITING);
            }
        } catch (OutOfMemoryError noThread) {
            lacksThreads = true;
            failedAt = System.nanoTime();
        }
    }

    private static void runWaiting() {
        for (Runnable work = WAITING.poll(); work != null; work = WAITING.poll()) {
            try {
                work.run();
            } catch (Throwable brokenLogger) {
                // This thread must not end, because the pool may be unable to replace it.
                Thread thread = Thread.currentThread();
                thread.getUncaughtExceptionHandler().uncaughtException(thread, brokenLogger);
            }
            // An interrupt was meant for that callback, and not for the next.
            Thread.interrupted();
        }
    }
}
