package dev.fencelock.spring.fence;

import dev.fencelock.InvalidArgumentException;
import dev.fencelock.UnfencedException;
import dev.fencelock.UnsupportedException;
import dev.fencelock.jdbc.Fence;
import dev.fencelock.jdbc.FencedTransaction;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.SequencedMap;
import java.util.concurrent.ConcurrentHashMap;
import org.springframework.dao.DataAccessResourceFailureException;
import org.springframework.transaction.CannotCreateTransactionException;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;

/** The fence of one locked call, in each database of the call's transaction. */
public final class TransactionFence {
    private static final boolean HAS_JDBC = isPresent("org.springframework.jdbc.datasource.ConnectionHolder");
    private static final boolean HAS_MONGODB = isPresent("com.mongodb.client.MongoClient")
            && isPresent("org.springframework.data.mongodb.MongoDatabaseFactory");

    /** The last write of each lease in each database, until its transaction ends. */
    private static final Map<Key, Write> OPEN = new ConcurrentHashMap<>();

    private record Key(Map<String, Long> tokens, Thread thread, Object factory, String address) {}

    private static final class Write {
        final BoundSession bound;
        final FencedTransaction transaction;

        /** True while its call has yet to verify the write. */
        boolean isPending = true;

        Write(BoundSession bound, FencedTransaction transaction) {
            this.bound = bound;
            this.transaction = transaction;
        }
    }

    private final List<Fence> fences;
    private final String name;
    private final Map<Object, Object> resources;
    private final boolean allowsLazyRouting;
    private final SequencedMap<Key, Write> writes = new LinkedHashMap<>();

    /** The error of {@link #verify}, which also stops the commit if the caller catches it. */
    private RuntimeException failure;

    /** Prepares the fences of a call's leases, for the resources that Spring has bound to its transaction. */
    public TransactionFence(List<Fence> fences, Map<Object, Object> resources, boolean allowsLazyRouting) {
        this.fences = fences;
        this.name = fences.getFirst().lock().name();
        this.resources = resources;
        this.allowsLazyRouting = allowsLazyRouting;
    }

    static boolean isPresent(String type) {
        return ClassUtils.isPresent(type, TransactionFence.class.getClassLoader());
    }

    /** Returns the error for a call that has no transaction to fence. */
    public static UnsupportedException noTransaction(String name) {
        return new UnsupportedException(
                "lock \"" + name + "\": the fence needs a Spring transaction on a DataSource or MongoDB, so the"
                        + " method didn't run. Add @Transactional, with a manager for JDBC or JPA or a"
                        + " MongoTransactionManager. Otherwise use @Locked(fence = false)");
    }

    /** Fences a transaction that has run no statement. Let any exception roll the transaction back. */
    public void begin(boolean canRestart) {
        writeAll(canRestart ? Fence.Start.OWN : Fence.Start.JOINED, false);
    }

    /** Fences a transaction that may have run statements, unless it reads from a snapshot. */
    public void join() {
        writeAll(Fence.Start.JOINED, true);
    }

    private void writeAll(Fence.Start start, boolean mayHaveRead) {
        try {
            for (BoundSession bound : findSessions()) {
                for (Fence fence : fences) {
                    // While it waits, an own write can roll back, which would undo the earlier ones.
                    write(fence, bound, writes.isEmpty() ? start : Fence.Start.JOINED, mayHaveRead);
                }
            }
        } catch (SQLException error) {
            abandon();
            // Without a DataAccessException among the causes, Spring 7 takes a broken connection for a client
            // that has left, and replies with 200.
            throw new CannotCreateTransactionException(
                    "lock \"" + name + "\": the fence was not written",
                    new DataAccessResourceFailureException(error.getMessage(), error));
        } catch (RuntimeException error) {
            abandon();
            throw error;
        }
    }

    private List<BoundSession> findSessions() throws SQLException {
        if (TransactionSynchronizationManager.isCurrentTransactionReadOnly()) {
            throw new UnsupportedException(
                    "lock \"" + name + "\": a read-only transaction can't write the fence. Remove readOnly, or use"
                            + " @Locked(fence = false)");
        }
        List<BoundSession> sessions = new ArrayList<>();
        if (HAS_MONGODB) {
            sessions.addAll(MongoSession.findAll(resources));
        }
        if (HAS_JDBC) {
            sessions.addAll(JdbcConnections.findAll(resources, name, allowsLazyRouting));
        }
        if (sessions.isEmpty()) {
            throw noTransaction(name);
        }
        // With the same order in all processes, two holders can't deadlock across databases.
        sessions.sort(Comparator.comparing(BoundSession::address));
        return sessions;
    }

    private void write(Fence fence, BoundSession bound, Fence.Start start, boolean mayHaveRead) throws SQLException {
        Key key = new Key(fence.lock().tokens(), Thread.currentThread(), bound.factory(), bound.address());
        Write earlier = OPEN.get(key);
        if (earlier != null && earlier.bound.holder() != bound.holder()) {
            throw new UnfencedException(
                    "lock \"" + fence.lock().name() + "\": a suspended transaction of this thread has the fence, so"
                            + " a new one would wait for itself. Remove REQUIRES_NEW, or set fence = true only on"
                            + " the method that reads and writes");
        }
        if (earlier != null && earlier.isPending) {
            // The fence of an enclosing call covers this one.
            return;
        }
        if (earlier == null && mayHaveRead) {
            checkJoin(fence, bound);
        }
        // The write of a call that has returned doesn't count, because a savepoint may have undone it.
        Write write = new Write(bound, fence.write(bound.session(), start));
        writes.put(key, write);
        OPEN.put(key, write);
    }

    private static void checkJoin(Fence fence, BoundSession bound) throws SQLException {
        try {
            fence.checkJoin(bound.session());
        } catch (InvalidArgumentException snapshot) {
            throw new InvalidArgumentException(snapshot.getMessage()
                    + ". In Spring, put all names on the method that begins the transaction."
                    + " REQUIRES_NEW works too, but needs a second connection, so it can empty your pool");
        }
    }

    /**
     * Fails if the fenced transaction has failed or ended, and marks it as rollback-only. Later calls give
     * the same result without I/O, until Spring removes that mark with a rollback to a savepoint.
     */
    public void verify() {
        if (failure == null) {
            verifyPendingWrites();
        }
        // The manager for JPA ignores the mark.
        if (failure != null
                && writes.values().stream()
                        .anyMatch(write -> write.bound.holder().isRollbackOnly())) {
            throw failure;
        }
    }

    private void verifyPendingWrites() {
        try {
            for (Write write : writes.sequencedValues().reversed()) {
                if (write.isPending) {
                    write.transaction.verify();
                }
            }
        } catch (SQLException error) {
            // After a TransactionException, Spring wouldn't roll back.
            failure = new DataAccessResourceFailureException("lock \"" + name + "\": the fence wasn't verified", error);
        } catch (RuntimeException error) {
            failure = error;
        }
        abandon();
        if (failure != null) {
            writes.values().forEach(write -> write.bound.holder().setRollbackOnly());
        }
    }

    /** Stops the writes from covering later calls. */
    private void abandon() {
        writes.values().forEach(write -> write.isPending = false);
    }

    /** Forgets the writes, whose transaction has ended. */
    public void end() {
        writes.keySet().forEach(OPEN::remove);
    }
}
