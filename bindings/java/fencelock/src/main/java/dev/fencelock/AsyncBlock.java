package dev.fencelock;

import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.CompletionStage;
import java.util.function.Function;

/** One call of {@link NamedLock#withLockAsync}. Only the end of its work releases the lock. */
final class AsyncBlock<T> {
    private final CompletableFuture<T> result = new CompletableFuture<>();
    private final Function<RustLock, ? extends CompletionStage<T>> work;
    private final ClassLoader callersLoader = Thread.currentThread().getContextClassLoader();

    AsyncBlock(Function<RustLock, ? extends CompletionStage<T>> work) {
        this.work = Objects.requireNonNull(work, "work");
    }

    /** Runs the work when the lock arrives, and returns the caller's future. */
    CompletableFuture<T> runAfter(CompletableFuture<RustLock> acquired) {
        Thread caller = Thread.currentThread();
        // This ends a wait, and has no effect once the lock has arrived.
        result.whenComplete((value, error) -> acquired.cancel(false));
        acquired.whenComplete((held, error) -> {
            if (error != null) {
                result.completeExceptionally(error);
            } else if (Thread.currentThread() == caller) {
                runOnNewThread(held);
            } else {
                run(held);
            }
        });
        return result;
    }

    /** Keeps the work off the caller's thread, which it would otherwise block if the lock arrives at once. */
    private void runOnNewThread(RustLock held) {
        try {
            Daemons.start(() -> run(held), "fencelock-callback");
        } catch (OutOfMemoryError noThread) {
            release(held, null, noThread);
        }
    }

    private void run(RustLock held) {
        if (result.isDone()) {
            held.abandon();
            return;
        }
        // Under devtools or in an application server, the library's class loader can't see the caller's classes.
        Thread thread = Thread.currentThread();
        ClassLoader ownLoader = thread.getContextClassLoader();
        try {
            thread.setContextClassLoader(callersLoader);
            CompletionStage<T> stage = work.apply(held.enterBlock());
            Objects.requireNonNull(stage, () -> "lock \"" + held.name() + "\": the work returned null, not a stage");
            stage.whenComplete((value, error) -> release(held, value, unwrap(error)));
        } catch (Throwable error) {
            release(held, null, unwrap(error));
        } finally {
            thread.setContextClassLoader(ownLoader);
        }
    }

    private void release(RustLock held, T value, Throwable workError) {
        try {
            held.closeAsync().whenComplete((nothing, error) -> complete(value, workError, unwrap(error)));
        } catch (Throwable error) {
            // The future that runs this method would swallow the error, and the watchdog would keep the lock.
            held.lease().abandon();
            complete(value, workError, error);
        }
    }

    private void complete(T value, Throwable workError, Throwable releaseError) {
        if (workError == null && releaseError == null) {
            result.complete(value);
            return;
        }
        if (workError != null && releaseError != null && workError != releaseError) {
            workError.addSuppressed(releaseError);
        }
        boolean wasReported = result.completeExceptionally(workError == null ? releaseError : workError);
        if (!wasReported && releaseError != null) {
            Native.LOG.warning(releaseError.getMessage() + "; the caller of withLockAsync had left");
        }
    }

    /** Removes the wrapper that a dependent stage adds, because callers only look at its cause. */
    private static Throwable unwrap(Throwable error) {
        return error instanceof CompletionException && error.getCause() != null ? error.getCause() : error;
    }
}
