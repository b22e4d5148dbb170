package dev.fencelock;

import dev.fencelock.Fence.Session;
import dev.fencelock.Fence.Start;
import java.nio.charset.StandardCharsets;
import java.sql.SQLException;
import java.sql.SQLTransientException;
import java.time.Duration;
import java.util.Arrays;

/**
 * One database transaction under a {@link Fence}. Verify it before its commit, and close it after
 * its end. It runs the statements that the core asks for.
 */
public final class FencedTransaction implements AutoCloseable {
    /** The core's request to roll back and to begin again. */
    static final class Retry extends SQLTransientException {
        private static final long serialVersionUID = 1L;

        final long delayNanos;
        final boolean releasesLock;

        private Retry(long delayNanos, boolean releasesLock, SQLException cause) {
            super("the transaction must begin again", cause);
            this.delayNanos = delayNanos;
            this.releasesLock = releasesLock;
        }
    }

    private final long handle;
    private Session session;

    /** Starts the timeout. {@code owner} is the handle of a lease, or else of a lock. */
    FencedTransaction(long owner, boolean isLease, TransactionOptions options) {
        long seconds = Arguments.seconds(options.timeout);
        int nanos = Arguments.nanos(options.timeout);
        Call.Start create =
                (callId, out) -> Native.fence(owner, isLease, seconds, nanos, options.evictStale, out);
        handle = Call.now(create).value();
    }

    /** Returns the rest of the timeout, or null if there is none. */
    Duration timeLeft() {
        long nanos = Call.now((callId, out) -> Native.fenceTimeLeft(handle, out)).value();
        return nanos < 0 ? null : Duration.ofNanos(nanos);
    }

    /** Fails if the open transaction reads from a snapshot. */
    void checkJoin(Session open) throws SQLException {
        byte[] database = use(open);
        run((callId, out) -> Native.fenceCheckJoin(handle, database, out), null);
    }

    void raise(Session begun, long lease, Start start, int depth) throws SQLException {
        byte[] database = use(begun);
        // On PostgreSQL, a foreign start only adds the checks for auto-commit and for a savepoint.
        // The second one would reject the savepoints of the driver's `autosave`.
        boolean isPostgresql = "postgresql".equals(begun.database());
        int origin = (start == Start.FOREIGN && isPostgresql ? Start.OWN : start).ordinal();
        run((callId, out) -> Native.fenceRaise(handle, lease, database, origin, depth, out), null);
    }

    void watch(Session begun, int depth) throws SQLException {
        byte[] database = use(begun);
        run((callId, out) -> Native.fenceWatch(handle, database, depth, out), null);
    }

    /** Throws the exception that the core gives for a transaction that couldn't begin. */
    void beginFailed(SQLException error) throws SQLException {
        run(failed(error), error);
    }

    FencelockException autoCommitError() {
        return Errors.from(Call.now((callId, out) -> Native.fenceAutoCommitError(handle, out)).details());
    }

    /**
     * Checks that a commit would store exactly the fenced work. Call this once, right before the
     * commit. If the transaction has several fences, verify the last one first.
     *
     * @throws UnfencedException if the transaction has failed or ended; roll back then
     * @throws SQLException if the database fails
     */
    public void verify() throws SQLException {
        run((callId, out) -> Native.fenceVerify(handle, out), null);
    }

    /** Frees native memory. It doesn't end the transaction, and closing twice is fine. */
    @Override
    public void close() {
        Native.freeFence(handle);
    }

    /** Remembers the session, and returns the name of its database for the core. */
    private byte[] use(Session current) throws SQLException {
        session = current;
        return Arguments.utf8(current.database(), "database");
    }

    /** Sends an event to the core, and carries out its actions until the procedure ends. */
    private void run(Call.Start event, SQLException lastError) throws SQLException {
        while (true) {
            String[] action = nextAction(event, lastError);
            switch (action[0]) {
                case "done":
                    return;
                case "rethrow":
                    throw lastError;
                case "retry":
                    throw new Retry(Long.parseLong(action[1]), action[2].equals("true"), lastError);
                default:
                    try {
                        String[] values = Arrays.copyOfRange(action, 2, action.length);
                        byte[] value = Arguments.utf8(session.execute(action[1], values), "result");
                        event = (callId, out) -> Native.fenceExecuted(handle, value, out);
                    } catch (SQLException error) {
                        lastError = error;
                        event = failed(error);
                    }
            }
        }
    }

    /** Returns the kind of the action, followed by its fields. */
    private static String[] nextAction(Call.Start event, SQLException lastError) {
        try {
            return new String(Call.now(event).details(), StandardCharsets.UTF_8).split("\0", -1);
        } catch (FencelockException error) {
            if (lastError != null && error.getCause() == null) {
                error.initCause(lastError);
            }
            throw error;
        }
    }

    private Call.Start failed(SQLException error) {
        byte[] state = Arguments.utf8(error.getSQLState(), "SQLSTATE");
        byte[] message = String.valueOf(error.getMessage()).getBytes(StandardCharsets.UTF_8);
        return (callId, out) -> Native.fenceFailed(handle, state, error.getErrorCode(), message, out);
    }
}
