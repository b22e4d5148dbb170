package dev.fencelock;

import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodHandles;
import java.lang.invoke.MethodType;
import java.nio.charset.StandardCharsets;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Consumer;
import java.util.function.Function;

/**
 * Runs native operations. They start on the calling thread, which waits in native code only for a
 * moment, and then in Java.
 *
 * <p>A wait inside native code would ignore {@link Thread#interrupt}, and would pin the carrier of
 * a virtual thread. No thread of the library is ever attached to the JVM. Instead, one daemon
 * thread of Java fetches the results.
 */
final class Call {
    /**
     * Starts an operation and returns the details of its result. At first, {@code out} has the
     * nanoseconds for which this thread may block. Native code replaces them with the status and
     * the value.
     */
    @FunctionalInterface
    interface Start {
        byte[] start(long ticket, long[] out);
    }

    /**
     * An operation and its result. The object is allocated before the operation starts, so the end
     * needs no memory. Otherwise an acquired lock might never reach its caller.
     */
    static class Answer {
        private final Long ticket = TICKETS.incrementAndGet();
        private volatile long status = LATER;
        private long value;
        private byte[] details;

        long value() {
            return value;
        }

        byte[] details() {
            return details;
        }

        boolean hasEnded() {
            return status != LATER;
        }

        boolean hasFailed() {
            return status == FAILED;
        }

        /** Returns this answer, unless the operation failed. */
        Answer orThrow() {
            if (status == FAILED && details == null) {
                throw noRoom();
            }
            if (status == FAILED) {
                throw Errors.from(details);
            }
            return this;
        }

        private void fill(long how, long number, byte[] text) {
            value = number;
            details = text;
            status = how;
        }

        void cancel() {
            Native.cancel(ticket);
        }

        /** Wakes the caller, if the operation did not end at once. Calling this twice is fine. */
        void arrived() {}

        /** Starts the operation, and returns true if it ended at once. */
        final boolean begin(Start start, long moment) {
            long[] out = {moment, 0};
            // The operation may end before `start` returns, so the answer must be in the map
            // already.
            WAITING.put(ticket, this);
            byte[] text;
            try {
                text = start.start(ticket, out);
            } catch (RuntimeException | OutOfMemoryError e) {
                // Native code throws only if it can't allocate the details.
                forget(ticket);
                throw noRoom();
            }
            if (out[0] == LATER) {
                return false;
            }
            forget(ticket);
            fill(out[0], out[1], text);
            return true;
        }
    }

    private static final long LATER = -1;
    private static final long FAILED = 1;

    /** The ticket of a log message. */
    private static final long LOG = 0;

    private static final long NO_TICKET = -1;

    /**
     * The nanoseconds for which a thread waits in native code. A nearby server answers within this
     * time, and its answer then needs no other thread. An interrupt is noticed up to this much
     * later.
     */
    private static final long MOMENT = 1_000_000;

    /** {@code Thread.isVirtual}; null before Java 21. */
    private static final MethodHandle IS_VIRTUAL = isVirtual();

    private static final ConcurrentHashMap<Long, Answer> WAITING = new ConcurrentHashMap<>();
    private static final AtomicLong TICKETS = new AtomicLong();

    /**
     * Completes the users' futures. Their callbacks may block or take long, and would delay all
     * other results on the thread that fetches them.
     */
    private static final ThreadPoolExecutor CALLBACKS =
            new ThreadPoolExecutor(
                    0,
                    Integer.MAX_VALUE,
                    10,
                    TimeUnit.SECONDS,
                    new SynchronousQueue<>(),
                    work -> daemon(work, "fencelock-callback"));

    static {
        // Idle threads of this pool need this class. If its initialization ran out of memory, Java
        // would never initialize it again.
        ThreadLocalRandom.current();
    }

    private Call() {}

    private static MethodHandle isVirtual() {
        try {
            return MethodHandles.publicLookup()
                    .findVirtual(Thread.class, "isVirtual", MethodType.methodType(boolean.class));
        } catch (ReflectiveOperationException older) {
            return null;
        }
    }

    /** Returns the nanoseconds for which this thread may wait in native code. */
    static long moment() {
        try {
            Thread us = Thread.currentThread();
            return IS_VIRTUAL != null && (boolean) IS_VIRTUAL.invokeExact(us) ? 0 : MOMENT;
        } catch (Throwable e) {
            // A method handle allocates at some calls, which can fail. Every thread may wait in Java.
            return 0;
        }
    }

    /** Makes a call that never waits. */
    static Answer now(Start start) {
        long[] out = new long[2];
        Answer answer = new Answer();
        byte[] details = start.start(0, out);
        answer.fill(out[0], out[1], details);
        return answer.orThrow();
    }

    /**
     * Makes the call and waits for its end. An interrupt doesn't end the wait, but this sets the
     * interrupt flag afterwards.
     */
    static Answer await(Start start) {
        Blocked call = new Blocked();
        call.run(start, false);
        if (call.interrupted) {
            call.thread.interrupt();
        }
        return call.orThrow();
    }

    /**
     * Makes the call and waits for its end. An interrupt cancels the call. If the call succeeds
     * anyway, this returns its result and sets the interrupt flag.
     */
    static Answer awaitInterruptibly(Start start) throws InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
        Blocked call = new Blocked();
        call.run(start, true);
        if (call.interrupted) {
            if (call.hasFailed() && Errors.from(call.details()) instanceof CancelledException) {
                throw new InterruptedException();
            }
            call.thread.interrupt();
        }
        return call.orThrow();
    }

    /**
     * Does the same as {@link #awaitInterruptibly}, for methods that declare no checked exception.
     */
    static Answer awaitOrCancel(Start start) {
        try {
            return awaitInterruptibly(start);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            CancelledException cancelled = new CancelledException("the thread was interrupted");
            cancelled.initCause(e);
            throw cancelled;
        }
    }

    /**
     * Makes the call in the background. If the future is cancelled or reaches a timeout of its own,
     * the call is cancelled. If the call returns a value anyway, {@code unwanted} gets the value.
     */
    static <T> CompletableFuture<T> async(
            Start start, Function<Answer, T> decode, Consumer<T> unwanted) {
        Background<T> call = new Background<>(decode, unwanted);
        if (call.begin(start, 0)) {
            call.run();
        }
        return call.future;
    }

    /** A call that completes a future. */
    private static final class Background<T> extends Answer implements Runnable {
        private final CompletableFuture<T> future = new CompletableFuture<>();
        private final Function<Answer, T> decode;
        private final Consumer<T> unwanted;
        private boolean arrived;

        Background(Function<Answer, T> decode, Consumer<T> unwanted) {
            this.decode = decode;
            this.unwanted = unwanted;
            future.whenComplete((value, error) -> cancel());
        }

        @Override
        void arrived() {
            if (!arrived) {
                arrived = true;
                Call.run(this);
            }
        }

        @Override
        public void run() {
            T value;
            try {
                value = decode.apply(orThrow());
            } catch (Throwable e) {
                fail(e);
                return;
            }
            if (!future.complete(value)) {
                unwanted.accept(value);
            }
        }

        private void fail(Throwable error) {
            while (true) {
                try {
                    future.completeExceptionally(error);
                    return;
                } catch (OutOfMemoryError passing) {
                    pause();
                }
            }
        }
    }

    /** A thread that waits. */
    private static final class Blocked extends Answer {
        private final Thread thread = Thread.currentThread();
        private boolean interrupted;

        void run(Start start, boolean cancelOnInterrupt) {
            begin(start, moment());
            while (!hasEnded()) {
                LockSupport.park(this);
                if (Thread.interrupted()) {
                    interrupted = true;
                    if (cancelOnInterrupt) {
                        cancel();
                    }
                }
            }
        }

        @Override
        void arrived() {
            LockSupport.unpark(thread);
        }
    }

    static void startDelivery() {
        daemon(Call::deliver, "fencelock").start();
    }

    /**
     * Delivers the results of calls, one after the other. If memory runs out, this thread waits and
     * then continues.
     */
    private static void deliver() {
        // Takes one result at a time. If memory ran out for the details of one result, native code
        // would lose the others.
        long[] numbers = new long[3];
        byte[][] details = new byte[1][];
        while (true) {
            numbers[0] = NO_TICKET;
            details[0] = null;
            try {
                Native.take(numbers, details);
            } catch (Throwable e) {
                // If native code has taken a result, its numbers have been written.
                numbers[1] = FAILED;
                pause();
            }
            while (numbers[0] != NO_TICKET) {
                try {
                    handOver(numbers, details[0]);
                    numbers[0] = NO_TICKET;
                } catch (OutOfMemoryError passing) {
                    pause();
                } catch (Throwable e) {
                    // The user's logger may throw an exception.
                    numbers[0] = NO_TICKET;
                }
            }
        }
    }

    private static void handOver(long[] numbers, byte[] details) {
        long status = numbers[1];
        if (numbers[0] == LOG) {
            if (details != null) {
                run(() -> log(status, details));
            }
            return;
        }
        Answer answer = WAITING.get(numbers[0]);
        if (answer != null) {
            answer.fill(status, numbers[2], details);
            answer.arrived();
            forget(answer.ticket);
        }
    }

    private static OutOfMemoryError noRoom() {
        return new OutOfMemoryError("no memory for the result of a fencelock call");
    }

    private static void forget(Long ticket) {
        try {
            WAITING.remove(ticket);
        } catch (OutOfMemoryError e) {
            // The entry has been removed. Only the map's counter ran out of memory.
        }
    }

    /** Waits a moment for a lack of memory to pass. */
    static void pause() {
        LockSupport.parkNanos(1_000_000);
    }

    private static void log(long status, byte[] line) {
        System.Logger.Level level =
                status == 0 ? System.Logger.Level.WARNING : System.Logger.Level.ERROR;
        Native.LOG.log(level, new String(line, StandardCharsets.UTF_8));
    }

    private static void run(Runnable work) {
        try {
            CALLBACKS.execute(work);
        } catch (OutOfMemoryError noThread) {
            // There is no memory for another thread. This thread does the work, which delays other
            // results but loses none.
            work.run();
        }
    }

    private static Thread daemon(Runnable work, String name) {
        Thread thread = new Thread(null, work, name, 0, false);
        thread.setDaemon(true);
        // The thread may outlive its first caller, so it must not keep that caller's class loader
        // alive.
        thread.setContextClassLoader(null);
        return thread;
    }
}
