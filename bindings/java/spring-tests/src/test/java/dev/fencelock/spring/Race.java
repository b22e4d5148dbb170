package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;
import org.junit.jupiter.api.function.Executable;

/**
 * Forces the order of two buyers. A pauses and loses the lock {@code product/1}. Then B runs until
 * it ends or waits for a row, and A continues.
 */
final class Race {
    static final String NAME = "product/1";

    static final long HANG_SECONDS = 60;
    private static final AtomicReference<Runnable> AT_PAUSE = new AtomicReference<>();

    /** The error of A, or null. */
    final Throwable a;

    /** The error of B, or null. */
    final Throwable b;

    private Race(Throwable a, Throwable b) {
        this.a = a;
        this.b = b;
    }

    /** Marks where A pauses, as in a long garbage collection. Does nothing for B, or outside a race. */
    static void pause() {
        Runnable work = AT_PAUSE.getAndSet(null);
        if (work != null) {
            work.run();
        }
    }

    /** Runs B on another thread while A pauses and keeps its lock. */
    static Race whileHeld(Executable a, Executable b) {
        AtomicReference<Throwable> second = new AtomicReference<>();
        AT_PAUSE.set(() -> second.set(spawn(b).join()));
        try {
            return new Race(errorOf(a), second.get());
        } finally {
            AT_PAUSE.set(null);
        }
    }

    /** Runs a race for the last unit. */
    static Race run(App app, Database database, Executable a, Executable b) {
        database.reset(1);
        return run(app, database::hasWaiter, a, b);
    }

    /** Runs a race on any database. If A fails before its pause, B runs after A. */
    static Race run(App app, BooleanSupplier isBlocked, Executable a, Executable b) {
        return run(() -> app.other().forceRelease(NAME), isBlocked, a, b);
    }

    /** Runs a race for any lock, which {@code expire} ends during A's pause. */
    static Race run(Runnable expire, BooleanSupplier isBlocked, Executable a, Executable b) {
        CompletableFuture<Void> paused = new CompletableFuture<>();
        CompletableFuture<Void> resumed = new CompletableFuture<>();
        AT_PAUSE.set(() -> {
            paused.complete(null);
            resumed.join();
        });
        try {
            CompletableFuture<Throwable> first = spawn(a);
            await("A's pause", () -> paused.isDone() || first.getNow(null) != null);
            AT_PAUSE.set(null);
            expire.run();
            CompletableFuture<Throwable> second = spawn(b);
            await("B's end or wait", () -> second.isDone() || isBlocked.getAsBoolean());
            resumed.complete(null);
            await("the end of both buyers", () -> first.isDone() && second.isDone());
            return new Race(first.join(), second.join());
        } finally {
            AT_PAUSE.set(null);
            resumed.complete(null);
        }
    }

    /** Starts work on a new thread. The future's value is the work's error, or null. */
    static CompletableFuture<Throwable> spawn(Executable work) {
        return CompletableFuture.supplyAsync(() -> errorOf(work), task -> new Thread(task).start());
    }

    /** Runs work, and returns its error or null. */
    static Throwable errorOf(Executable work) {
        try {
            work.execute();
            return null;
        } catch (Throwable error) {
            return error;
        }
    }

    /** Polls until the condition is true, and fails after a minute. */
    static void await(String what, BooleanSupplier condition) {
        long start = System.nanoTime();
        while (!condition.getAsBoolean()) {
            long seconds = TimeUnit.NANOSECONDS.toSeconds(System.nanoTime() - start);
            assertTrue(seconds < HANG_SECONDS, "timed out waiting for " + what);
            LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(10));
        }
    }

    @Override
    public String toString() {
        return "A: " + (a == null ? "ok" : a) + "; B: " + (b == null ? "ok" : b);
    }
}
