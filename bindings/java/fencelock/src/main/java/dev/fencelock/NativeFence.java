package dev.fencelock;

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Collection;

/**
 * The core's state machine for one fenced transaction. It does no I/O. This class is public only for
 * the package {@code dev.fencelock.jdbc}, and can change in any release.
 *
 * <p>Each event returns the next action: its kind, followed by its fields.
 */
public final class NativeFence implements AutoCloseable {
    private final Collection<String> names;
    private final long handle;

    /** The lease of the latest write, or null. */
    private NativeLease lease;

    private NativeFence(Collection<String> names, long owner, boolean isLease, TransactionOptions options) {
        long seconds = Arguments.seconds(options.timeout);
        int nanos = Arguments.nanos(options.timeout);
        Call.Start create = (callId, out) -> Native.fence(owner, isLease, seconds, nanos, options.evictStale, out);
        this.names = names;
        this.handle = Call.now(create).value();
    }

    /** Starts the timeout of a transaction that acquires the lock, and so can get a newer token. */
    public static NativeFence of(NamedLock lock, TransactionOptions options) {
        TransactionOptions limited = options.timeout == null ? options.timeout(lock.timeout) : options;
        try {
            return new NativeFence(lock.scope.names(), lock.handle, false, limited);
        } finally {
            Cleanable.keepReachable(lock);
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
        return text((callId, out) -> Native.fenceTable(dialect, out));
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

    public String[] checkJoin(String database) {
        byte[] dialect = Arguments.utf8(database, "database");
        return action((callId, out) -> Native.fenceCheckJoin(handle, dialect, out));
    }

    public String[] write(RustLock held, String database, int start) {
        setLease(held.lease());
        byte[] dialect = Arguments.utf8(database, "database");
        return action((callId, out) -> Native.fenceWrite(handle, held.lease().handle(), dialect, start, out));
    }

    public String[] verify() {
        return action((callId, out) -> Native.fenceVerify(handle, out));
    }

    public String[] executed(String result) {
        byte[] value = Arguments.utf8(result, "result");
        return action((callId, out) -> Native.fenceExecuted(handle, value, out));
    }

    public String[] failed(String sqlState, int code, String message) {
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

    private static String[] action(Call.Start event) {
        return text(event).split("\0", -1);
    }

    private static String text(Call.Start call) {
        return new String(Call.now(call).details(), StandardCharsets.UTF_8);
    }
}
