package dev.fencelock;

import java.lang.ref.Reference;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Collection;
import java.util.List;

/**
 * The core's state machine for one fenced transaction. It does no I/O. This class is public only for
 * the package {@code dev.fencelock.jdbc}, and can change in any release.
 *
 * <p>Each event returns the next action.
 */
public final class NativeFence implements AutoCloseable {
    /** The next step. Its kind is {@code execute}, {@code retry}, {@code done} or {@code rethrow}. */
    public record Action(
            String kind,
            String sql,
            List<String> values,
            String column,
            boolean joinsNext,
            Duration delay,
            boolean release) {}

    private final Collection<String> names;
    private final long handle;

    /** The lease of the latest write, or null. */
    private NativeLease lease;

    private NativeFence(Collection<String> names, long owner, boolean isLease, TransactionOptions options) {
        double millis = Arguments.millis(options.timeout);
        Call.Start create = (callId, out) -> Native.fence(owner, isLease, millis, options.evictStale, out);
        this.names = names;
        this.handle = Call.now(create).value();
    }

    /** Starts the timeout of a transaction that acquires the lock, and so can get a newer token. */
    public static NativeFence of(NamedLock lock, TransactionOptions options) {
        try {
            return new NativeFence(lock.scope.names(), lock.handle, false, options);
        } finally {
            Reference.reachabilityFence(lock);
        }
    }

    /** Starts the timeout of a transaction under a lock that its owner releases. */
    public static NativeFence of(RustLock held, TransactionOptions options) {
        return new NativeFence(held.tokens().keySet(), held.lease().handle(), true, options);
    }

    /** Rewords a message that Spring would take for an HTTP client that has left. */
    public static String reword(String message) {
        return Errors.reword(message);
    }

    public static String createTable(String database) {
        byte[] dialect = Arguments.utf8(database, "database");
        return new String(
                Call.now((callId, out) -> Native.fenceTable(dialect, out)).details(), StandardCharsets.UTF_8);
    }

    public Collection<String> names() {
        return names;
    }

    /** Returns the remaining timeout, or null if there is none. */
    public Duration timeLeft() {
        long nanos =
                Call.now((callId, out) -> Native.fenceTimeLeft(handle, out)).value();
        return nanos < 0 ? null : Duration.ofNanos(nanos);
    }

    /** Returns the error for a session without a transaction, before or after the write. */
    public FencelockException noTransaction(boolean wasWritten) {
        return Errors.from(Call.now((callId, out) -> Native.fenceNoTransaction(handle, wasWritten, out))
                .details());
    }

    public Action checkJoin(String database) {
        byte[] dialect = Arguments.utf8(database, "database");
        return action((callId, out) -> Native.fenceCheckJoin(handle, dialect, out));
    }

    public Action write(RustLock held, String database, String start) {
        setLease(held.lease());
        byte[] dialect = Arguments.utf8(database, "database");
        byte[] word = Arguments.utf8(start, "start");
        return action((callId, out) -> Native.fenceWrite(handle, held.lease().handle(), dialect, word, out));
    }

    public Action verify() {
        return action((callId, out) -> Native.fenceVerify(handle, out));
    }

    public Action commit() {
        return action((callId, out) -> Native.fenceCommit(handle, out));
    }

    public Action executed(String result) {
        byte[] value = Arguments.utf8(result, "result");
        return action((callId, out) -> Native.fenceExecuted(handle, value, out));
    }

    public Action failed(String sqlState, int code, String message) {
        byte[] state = Arguments.utf8(sqlState, "SQLSTATE");
        byte[] text = String.valueOf(message).getBytes(StandardCharsets.UTF_8);
        return action((callId, out) -> Native.fenceFailed(handle, state, code, text, out));
    }

    /** Frees the native memory. This is idempotent. */
    @Override
    public void close() {
        setLease(null);
        Native.freeFence(handle);
    }

    private void setLease(NativeLease next) {
        if (lease != null) {
            lease.transactions.decrementAndGet();
        }
        lease = next;
        if (next != null) {
            next.transactions.incrementAndGet();
        }
    }

    private static Action action(Call.Start event) {
        return Json.read(Call.now(event).details(), Action.class);
    }
}
