package dev.fencelock;

import java.lang.ref.Reference;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;
import javax.sql.DataSource;

/**
 * A name plus options: a {@link Lock} that all your processes share. Creating one doesn't acquire
 * anything. It replaces a {@code ReentrantLock}, a Redisson {@code RLock} or your own {@code Lock}.
 *
 * <pre>{@code
 * NamedLock lock = client.lock("orders/42");
 * try (RustLock held = lock.acquire(Duration.ofSeconds(5))) {
 *     update(held.token());
 * }
 *
 * lock.lock();
 * try {
 *     update(lock.token());
 * } finally {
 *     lock.unlock();
 * }
 * }</pre>
 *
 * <p>A thread that holds the lock can acquire it again. A thread that holds a shared lock can't
 * wait for an exclusive one of the same name: it gets an {@link InvalidArgumentException}. The
 * client counts the holds of each thread and name, so two objects of one name share the same count.
 * Threads of one JVM exclude each other in the same way as threads of different JVMs.
 *
 * <p>A fixed lock ({@link LockOptions#renew renew(false)}) ends after its ttl. Its thread can then
 * acquire it anew, even without {@link #unlock}.
 *
 * <p>All methods that acquire the lock can also throw these exceptions, and then leave nothing
 * behind: {@link UnavailableException} if the backend never answered within the connect timeout, or
 * for 30 s while you waited in the queue; {@link AuthFailedException}, {@link ConflictException}
 * and {@link UnsupportedException} if the backend says so; {@link ClosedException} if the client is
 * closed.
 */
public final class NamedLock implements Lock {
    /** The core's longest wait. {@link Lock} allows longer waits, which are cut to this one. */
    private static final Duration LONGEST_WAIT = Duration.ofDays(3650);

    /** The thread id for locks that belong to no thread. */
    private static final long NO_THREAD = -1;

    /** The value for a missing limit. */
    private static final int NONE = Integer.MIN_VALUE;

    private final Fencelock client;
    private final Claim claim;
    private final String name;
    private final boolean fixed;
    private final long handle;

    /** The lock's own timeout, or null. A transaction also applies it to its wait in the database. */
    final Duration timeout;

    NamedLock(Fencelock client, Claim claim, LockOptions options) {
        this.client = client;
        this.claim = claim;
        this.fixed = !options.renew;
        this.timeout = options.timeout;
        byte[][] names = new byte[claim.names().size()][];
        for (int i = 0; i < names.length; i++) {
            names[i] = Arguments.utf8(claim.names().get(i), "name");
        }
        byte[] metadata = Arguments.utf8(options.metadata, "metadata");
        byte[] group = Arguments.utf8(options.group, "group");
        long[] times = Arguments.times(timeout, options.ttl, options.maxHold, options.minHold);
        int limit = options.limit == null ? NONE : options.limit;
        long made =
                Call.now(
                                (ticket, out) ->
                                        Native.lock(
                                                client.handle,
                                                names,
                                                times,
                                                options.renew,
                                                limit,
                                                options.shared,
                                                metadata,
                                                group,
                                                out))
                        .value();
        this.handle = made;
        this.name = claim.name();
        Native.CLEANER.register(this, () -> Native.freeLock(made));
    }

    /**
     * Returns the name.
     *
     * @return the name; for a lock over several names, the first one
     */
    public String name() {
        return name;
    }

    // Blocks.

    /**
     * Waits for the lock, up to its {@link LockOptions#timeout timeout}. The default is forever.
     *
     * @return one hold, which its {@link RustLock#close} gives back
     * @throws LockTimeoutException if the lock has a timeout, and that time is over
     * @throws CancelledException if the thread is interrupted; its flag is set, and nothing is left
     *     behind
     * @throws LockLostException if this thread holds the lock already, and has lost it
     */
    public RustLock acquire() {
        return acquireWithin(null);
    }

    /**
     * Waits for the lock, for up to {@code timeout} + 50 ms.
     *
     * @param timeout 0 to 10 years; zero makes one attempt, which can succeed
     * @return one hold, which its {@link RustLock#close} gives back
     * @throws LockTimeoutException if the time is over
     * @throws CancelledException if the thread is interrupted; its flag is set, and nothing is left
     *     behind
     * @throws LockLostException if this thread holds the lock already, and has lost it
     * @throws InvalidArgumentException if the timeout is negative or too long
     */
    public RustLock acquire(Duration timeout) {
        long seconds = Arguments.seconds(Objects.requireNonNull(timeout, "timeout"));
        int nanos = Arguments.nanos(timeout);
        // An invalid timeout must also fail if this thread holds the lock already, so that the
        // backend isn't asked.
        Call.now((ticket, out) -> Native.checkTimeout(seconds, nanos, out));
        return acquireWithin(timeout);
    }

    private RustLock acquireWithin(Duration timeout) {
        Holdings.Hold again = again(false);
        return RustLock.of(
                again != null ? again : first(Call.awaitOrCancel(waiting(timeout, thisThread())), true, false));
    }

    /** Returns one more hold if this thread has the lock, or else null. */
    private Holdings.Hold again(boolean forUnlock) {
        if (client.holdings.excludes(claim)) {
            throw new InvalidArgumentException(
                    "lock \"" + name + "\": this thread would wait for itself, because it already holds a"
                            + " lock of this name that others can share, or only some of several names."
                            + " Release that first");
        }
        return client.holdings.again(claim, forUnlock);
    }

    /**
     * Acquires the lock if it is free and has no queue, or if this thread holds it. One request; it
     * never waits in the queue.
     *
     * @return one hold, which its {@link RustLock#close} gives back; or nothing
     * @throws CancelledException if the thread is interrupted
     * @throws LockLostException if this thread holds the lock already, and has lost it
     */
    public Optional<RustLock> tryAcquire() {
        if (client.holdings.excludes(claim)) {
            return Optional.empty();
        }
        Holdings.Hold hold = client.holdings.again(claim, false);
        if (hold == null) {
            Call.Answer answer = Call.awaitOrCancel(trying(thisThread()));
            hold = answer.value() == 0 ? null : first(answer, true, false);
        }
        return hold == null ? Optional.empty() : present(RustLock.of(hold));
    }

    // Transactions.

    void checkTransaction() {
        try {
            Call.now((ticket, out) -> Native.checkLockForTransaction(handle, out));
        } finally {
            Reference.reachabilityFence(this);
        }
    }

    /**
     * Runs one transaction of your database under this lock, and releases the lock after the
     * commit. Other holders wait for the commit even if the lock is lost before. Create the table
     * once, with {@link Fence#createTable}.
     *
     * <pre>{@code
     * int left = lock.inTransaction(dataSource, connection -> sell(connection, product));
     * }</pre>
     *
     * <p>The body runs once at most, and its exceptions roll back. After the commit, nothing is
     * thrown.
     *
     * @param <T> the type of the result
     * @param <E> an exception that the body can throw besides {@link SQLException}
     * @param dataSource a pool; it lends no connection while you wait for the lock
     * @param body the reads and writes
     * @return the result of the body
     * @throws E if the body throws it
     * @throws SQLException if the database fails
     * @throws InvalidArgumentException if this thread is in such a transaction already, or this is
     *     not an exclusive lock of one name
     * @throws UnsupportedException if the table is missing, or fencelock doesn't know the database
     * @throws ConflictException if the database has seen higher tokens than the backend gives
     */
    public <T, E extends Exception> T inTransaction(
            DataSource dataSource, TransactionBody<T, E> body) throws E, SQLException {
        return inTransaction(dataSource, null, body);
    }

    /**
     * Does the same as {@link #inTransaction(DataSource, TransactionBody)} with a time limit.
     *
     * @param <T> the type of the result
     * @param <E> an exception that the body can throw besides {@link SQLException}
     * @param dataSource a pool; it lends no connection while you wait for the lock
     * @param timeout the time limit for the lock and for an earlier holder's transaction; null = the
     *     lock's own {@link LockOptions#timeout timeout}
     * @param body the reads and writes
     * @return the result of the body
     * @throws E if the body throws it
     * @throws SQLException if the database fails
     * @throws LockTimeoutException if the time is over
     */
    public <T, E extends Exception> T inTransaction(
            DataSource dataSource, Duration timeout, TransactionBody<T, E> body)
            throws E, SQLException {
        JdbcTransaction.refuseIfOpen(name);
        return Fence.<T, E>run(
                this, timeout, true, fence -> JdbcTransaction.run(fence, dataSource, body));
    }

    /**
     * Does the same as {@link #inTransaction(DataSource, TransactionBody)} for a body without a
     * result.
     *
     * @param <E> an exception that the body can throw besides {@link SQLException}
     * @param dataSource a pool; it lends no connection while you wait for the lock
     * @param body the reads and writes
     * @throws E if the body throws it
     * @throws SQLException if the database fails
     */
    public <E extends Exception> void runInTransaction(
            DataSource dataSource, TransactionBody.WithoutResult<E> body) throws E, SQLException {
        runInTransaction(dataSource, null, body);
    }

    /**
     * Does the same as {@link #inTransaction(DataSource, Duration, TransactionBody)} for a body
     * without a result.
     *
     * @param <E> an exception that the body can throw besides {@link SQLException}
     * @param dataSource a pool; it lends no connection while you wait for the lock
     * @param timeout the time limit for the lock and for an earlier holder's transaction; null = the
     *     lock's own {@link LockOptions#timeout timeout}
     * @param body the reads and writes
     * @throws E if the body throws it
     * @throws SQLException if the database fails
     * @throws LockTimeoutException if the time is over
     */
    public <E extends Exception> void runInTransaction(
            DataSource dataSource, Duration timeout, TransactionBody.WithoutResult<E> body)
            throws E, SQLException {
        this.<Void, E>inTransaction(
                dataSource,
                timeout,
                connection -> {
                    body.run(connection);
                    return null;
                });
    }

    // The contract of java.util.concurrent.locks.Lock.

    /**
     * Waits for the lock. An interrupt doesn't end the wait; the thread's flag is set when this
     * method returns.
     *
     * <p>The wait has no limit, as {@link Lock#lock} specifies, unless you gave this lock a {@link
     * LockOptions#timeout timeout}. The method never returns without the lock.
     *
     * @throws LockTimeoutException if the lock has a timeout, and that time is over
     * @throws LockLostException if this thread holds the lock already, and has lost it
     */
    @Override
    public void lock() {
        if (again(true) == null) {
            first(Call.await(waiting(null, thisThread())), true, true);
        }
    }

    /**
     * Waits for the lock like {@link #lock()}, unless the thread is interrupted.
     *
     * @throws LockTimeoutException if the lock has a timeout, and that time is over
     * @throws InterruptedException if the thread is interrupted, or was before; nothing is left
     *     behind
     * @throws LockLostException if this thread holds the lock already, and has lost it
     */
    @Override
    public void lockInterruptibly() throws InterruptedException {
        lockWithin(null);
    }

    /**
     * Acquires the lock if it is free and has no queue, or if this thread holds it. One request; it
     * never waits in the queue.
     *
     * @return true if this thread holds the lock now
     * @throws LockLostException if this thread holds the lock already, and has lost it
     */
    @Override
    public boolean tryLock() {
        if (client.holdings.excludes(claim)) {
            return false;
        }
        if (client.holdings.again(claim, true) != null) {
            return true;
        }
        Call.Answer answer = Call.await(trying(thisThread()));
        return answer.value() != 0 && first(answer, true, true) != null;
    }

    /**
     * Waits for the lock, for up to {@code time} + 50 ms.
     *
     * @param time the longest wait; zero or less makes one attempt, which can succeed
     * @param unit the unit of {@code time}
     * @return true if this thread holds the lock now
     * @throws InterruptedException if the thread is interrupted, or was before; nothing is left
     *     behind
     * @throws LockLostException if this thread holds the lock already, and has lost it
     */
    @Override
    public boolean tryLock(long time, TimeUnit unit) throws InterruptedException {
        try {
            lockWithin(limit(time, unit));
            return true;
        } catch (LockTimeoutException e) {
            return false;
        }
    }

    private static Duration limit(long time, TimeUnit unit) {
        if (time <= 0) {
            return Duration.ZERO;
        }
        return unit.toDays(time) >= LONGEST_WAIT.toDays()
                ? LONGEST_WAIT
                : Duration.of(time, unit.toChronoUnit());
    }

    private void lockWithin(Duration timeout) throws InterruptedException {
        if (Thread.interrupted()) {
            throw new InterruptedException();
        }
        if (again(true) == null) {
            first(Call.awaitInterruptibly(waiting(timeout, thisThread())), true, true);
        }
    }

    /**
     * Gives back one hold of this thread. The last one releases the lock and hands it to the next
     * waiter. A {@link RustLock} of this thread keeps its hold for {@link RustLock#close}, as
     * long as {@link #lock} has taken another one.
     *
     * @throws IllegalMonitorStateException if this thread does not hold the lock
     * @throws LockLostException if the lock was lost before
     * @throws UnavailableException if the backend does not answer; the hold is given back all the
     *     same, and the release continues in the background until the deadline
     */
    @Override
    public void unlock() {
        Holdings.Hold hold = client.holdings.toUnlock(claim);
        if (hold == null) {
            throw notHeld();
        }
        hold.release();
    }

    /**
     * Not supported: a thread can't signal a condition of another process.
     *
     * @return never
     * @throws UnsupportedOperationException always
     */
    @Override
    public Condition newCondition() {
        throw new UnsupportedOperationException("a distributed lock has no conditions");
    }

    // The hold of the current thread.

    /**
     * Returns true if this thread holds the lock now. The answer is computed from the clock,
     * without I/O.
     *
     * @return false also if the lock was lost
     */
    public boolean isHeldByCurrentThread() {
        Holdings.Hold latest = client.holdings.latest(claim);
        return latest != null && latest.lease().isHeld();
    }

    /**
     * Returns the number of holds that this thread has not given back yet.
     *
     * @return zero if it does not hold the lock
     */
    public int holdCount() {
        return client.holdings.count(claim);
    }

    /**
     * Returns the fencing token of this thread's lock; see {@link RustLock#token}.
     *
     * @return an unsigned number; see {@link Long#compareUnsigned}
     * @throws IllegalMonitorStateException if this thread does not hold the lock
     */
    public long token() {
        return lease().token;
    }

    /**
     * Throws an exception unless this thread holds the lock; see {@link RustLock#check}.
     *
     * @throws LockLostException if the lock was lost
     * @throws IllegalMonitorStateException if this thread does not hold the lock
     */
    public void check() {
        lease().check();
    }

    /**
     * Extends this thread's lock to a full ttl from now; see {@link RustLock#renew}.
     *
     * @throws LockLostException if the lock was lost
     * @throws UnavailableException if the backend does not answer
     * @throws CancelledException if the thread is interrupted; the lock may have been extended
     * @throws IllegalMonitorStateException if this thread does not hold the lock
     */
    public void renew() {
        lease().renew();
    }

    /**
     * Returns a future that completes when this thread's lock is lost; see {@link RustLock#lost}.
     *
     * @return the future, the same one for all callers until it is cancelled
     * @throws IllegalMonitorStateException if this thread does not hold the lock
     */
    public CompletableFuture<Void> lost() {
        return lease().lost();
    }

    private NativeLease lease() {
        Holdings.Hold latest = client.holdings.latest(claim);
        if (latest == null) {
            throw notHeld();
        }
        return latest.lease();
    }

    private IllegalMonitorStateException notHeld() {
        return new IllegalMonitorStateException(
                "lock \"" + name + "\": this thread does not hold it");
    }

    // Futures. Their locks belong to no thread.

    /**
     * Waits for the lock in the background, up to its {@link LockOptions#timeout timeout}. The lock
     * belongs to no thread: any thread may close it, and no thread can acquire it again.
     *
     * @return a future; cancelling it cancels the wait, and nothing is left behind. Your callbacks
     *     run on a thread of their own, or on one that is waiting for this very future
     */
    public CompletableFuture<RustLock> acquireAsync() {
        return Call.async(waiting(null, NO_THREAD), this::ofNoThread, RustLock::abandon);
    }

    /**
     * Does the same as {@link #acquireAsync()}, for up to {@code timeout} + 50 ms.
     *
     * @param timeout 0 to 10 years; zero makes one attempt, which can succeed
     * @return a future that fails with {@link LockTimeoutException} if the time is over; cancelling
     *     it cancels the wait, and nothing is left behind
     */
    public CompletableFuture<RustLock> acquireAsync(Duration timeout) {
        Objects.requireNonNull(timeout, "timeout");
        return Call.async(waiting(timeout, NO_THREAD), this::ofNoThread, RustLock::abandon);
    }

    /**
     * Acquires the lock in the background if it is free and has no queue. The lock belongs to no
     * thread.
     *
     * @return a future; cancelling it cancels the attempt, and nothing is left behind
     */
    public CompletableFuture<Optional<RustLock>> tryAcquireAsync() {
        return Call.async(
                trying(NO_THREAD),
                answer -> answer.value() == 0 ? Optional.empty() : present(ofNoThread(answer)),
                held -> held.ifPresent(RustLock::abandon));
    }

    private static Optional<RustLock> present(RustLock lock) {
        try {
            return Optional.of(lock);
        } catch (OutOfMemoryError e) {
            lock.abandon();
            throw e;
        }
    }

    private RustLock ofNoThread(Call.Answer answer) {
        return RustLock.of(first(answer, false, false));
    }

    // Operations. They keep this object reachable while they start, because the collector would
    // free the handle with it.

    /**
     * Returns the id of this thread. For a virtual thread, native code would only see the carrier.
     */
    private static long thisThread() {
        return Thread.currentThread().getId();
    }

    private Call.Start waiting(Duration timeout, long thread) {
        byte[] trace = Traces.active();
        long seconds = Arguments.seconds(timeout);
        int nanos = Arguments.nanos(timeout);
        return (ticket, out) -> {
            try {
                return Native.acquire(ticket, handle, thread, trace, seconds, nanos, out);
            } finally {
                Reference.reachabilityFence(this);
            }
        };
    }

    private Call.Start trying(long thread) {
        byte[] trace = Traces.active();
        return (ticket, out) -> {
            try {
                return Native.tryAcquire(ticket, handle, thread, trace, out);
            } finally {
                Reference.reachabilityFence(this);
            }
        };
    }

    private Holdings.Hold first(Call.Answer answer, boolean ofThread, boolean forUnlock) {
        try {
            Traces.link(answer.value());
            NativeLease lease = new NativeLease(claim, answer.value(), fixed);
            return client.holdings.first(lease, ofThread, forUnlock);
        } catch (Error e) {
            // The program never gets this lock, so nothing else would release it.
            Native.freeLease(answer.value());
            throw e;
        }
    }

    @Override
    public String toString() {
        return "NamedLock[" + name + "]";
    }
}
