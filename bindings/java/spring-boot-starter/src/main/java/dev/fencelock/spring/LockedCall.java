package dev.fencelock.spring;

import dev.fencelock.Fence;
import dev.fencelock.FencelockException;
import dev.fencelock.RustLock;
import dev.fencelock.UnsupportedException;
import java.sql.SQLException;
import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.dao.DataAccessException;
import org.springframework.transaction.CannotCreateTransactionException;
import org.springframework.transaction.TransactionException;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * One call under a lock. It ties the lock to the transaction in which the body runs.
 *
 * <ul>
 *   <li>If the call begins the transaction, the lock ends right after the commit, before other
 *       callbacks run.
 *   <li>If the call joins an open transaction, the lock ends with that transaction.
 * </ul>
 */
final class LockedCall {
    private static final Log LOG = LogFactory.getLog(LockedCall.class);

    private final String name;
    private final LockSettings settings;
    private final DatabaseBeans databases;

    /** The lock; null for a re-entry. */
    private final RustLock lock;

    /** The fence of an exclusive lock; null for a re-entry and for other locks. */
    private final Fence fence;

    /** The link to the transaction that was open before the call, or null. */
    private final Link outer;

    /** The {@link #transactions} from before the call. */
    private final List<Object> older = transactions().collect(Collectors.toList());

    /** Null for a re-entry. */
    private OrmScope orm;

    /** The fence of a shared lock, which ends with that lock; or null. */
    Fence readsOnly;

    /** The exception that has ended the body, or null. */
    private RuntimeException failure;

    private boolean joins;
    private boolean isReleased;
    private boolean isKeptAfterCommit;

    LockedCall(String name, LockSettings settings, DatabaseBeans databases, RustLock lock, Fence fence) {
        this.name = name;
        this.settings = settings;
        this.databases = databases;
        this.lock = lock;
        this.fence = fence;
        this.outer = isInTransaction() ? new Link() : null;
    }

    LockedCall with(OrmScope scope) {
        orm = scope;
        return this;
    }

    private static boolean isInTransaction() {
        return TransactionSynchronizationManager.isActualTransactionActive()
                && TransactionSynchronizationManager.isSynchronizationActive();
    }

    /** Runs the work. A rollback that fails doesn't hide fencelock's reason for the rollback. */
    <T, E extends Throwable> T run(Locks.Work<T, E> work) throws E {
        try {
            return work.run(this);
        } catch (DataAccessException | TransactionException error) {
            if (!(failure instanceof FencelockException) || Locks.unwrap(error) != error) {
                throw error;
            }
            failure.addSuppressed(error);
            throw failure;
        }
    }

    /** Returns Spring's holder for each database that the thread has open. */
    private static Stream<Object> transactions() {
        return TransactionSynchronizationManager.getResourceMap().entrySet().stream()
                .filter(bound -> bound.getKey() instanceof DataSource || MongoBeans.isFactory(bound.getKey()))
                .map(Map.Entry::getValue);
    }

    /** Runs the body. Call this inside the method's transaction, if it has one. */
    <T, E extends Throwable> T runBody(Locks.Body<T, E> body) throws E {
        if (isReleased) {
            // Advice inside the lock repeats the method after its commit.
            lock.check();
        }
        joins = outer != null && !outer.isSuspended;
        try {
            if (settings.isFenced && TransactionSynchronizationManager.isActualTransactionActive()) {
                checkTransaction();
            }
            if (isInTransaction() && !joins) {
                new Link().endsLock = true;
                // A chain of managers runs the callbacks after the first of its commits.
                isKeptAfterCommit |= transactions().filter(each -> !older.contains(each)).count() > 1;
                // A retry needs a rollback, which would detach the caller's entities.
                if (fence != null && !orm.holdsEntities()) {
                    fence.enter();
                    MongoBeans.enter(fence);
                }
            }
        } catch (SQLException error) {
            throw new CannotCreateTransactionException("The lock's fence was not raised", error);
        }
        try {
            failure = null;
            return orm == null ? body.run() : orm.run(body, joins);
        } catch (FencelockException | DataAccessException | TransactionException error) {
            failure = Locks.unwrap(error);
            throw error;
        }
    }

    /** Fails unless the open transaction uses connections that raise the fence. */
    private void checkTransaction() throws SQLException {
        boolean hasDatabase = MongoBeans.checkTransactions(name);
        for (Map.Entry<Object, Object> bound : TransactionSynchronizationManager.getResourceMap().entrySet()) {
            Object resource = bound.getKey();
            if (resource instanceof DataSource) {
                hasDatabase = true;
                if (!databases.coversTransaction((DataSource) resource, bound.getValue())) {
                    throw new UnsupportedException(
                            "lock \"" + name + "\": the transaction uses a " + resource.getClass().getName()
                                    + " that isn't a fenced bean, so fencelock can't raise a fence there. Give"
                                    + " the transaction manager a DataSource bean, or use @Locked(fence = false)");
                }
            }
        }
        if (!hasDatabase) {
            throw new UnsupportedException(
                    "lock \"" + name + "\": the transaction's manager has no DataSource, so fencelock"
                            + " can't raise a fence. Use a manager for JDBC, JPA or MongoDB, or"
                            + " @Locked(fence = false)");
        }
    }

    /**
     * Hands the lock to the transaction that the call has joined. Returns false if the caller must
     * release the lock now.
     */
    boolean handOverToTransaction() {
        if (lock == null || !joins || settings.isShared) {
            return false;
        }
        outer.endsLock =
                fence == null || fence.isInOpenTransaction() || MongoBeans.isInOpenTransaction(fence);
        return outer.endsLock;
    }

    /** Keeps the lock until the call returns, because its work continues after the commit. */
    void keepAfterCommit() {
        isKeptAfterCommit = true;
    }

    private void release() {
        if (lock == null || isReleased) {
            return;
        }
        isReleased = true;
        if (readsOnly != null) {
            readsOnly.close();
        }
        try {
            if (fence == null) {
                lock.close();
            } else {
                fence.close();
            }
        } catch (FencelockException error) {
            // The transaction has ended. An error here could make the caller repeat it.
            LOG.warn(error.getMessage());
        }
    }

    /** Follows the transaction that is open when this is created. */
    private final class Link implements TransactionSynchronization {
        boolean endsLock;
        boolean isSuspended;

        Link() {
            TransactionSynchronizationManager.registerSynchronization(this);
        }

        @Override
        public int getOrder() {
            return HIGHEST_PRECEDENCE;
        }

        @Override
        public void suspend() {
            isSuspended = true;
        }

        @Override
        public void resume() {
            isSuspended = false;
        }

        /** Without a fence, the clock is the only check that the commit is still under the lock. */
        @Override
        public void beforeCommit(boolean readOnly) {
            if (endsLock && lock != null && fence == null) {
                lock.check();
            }
        }

        @Override
        public void afterCommit() {
            if (endsLock && !isKeptAfterCommit) {
                release();
            }
        }

        /** After a rollback of its own transaction, the call keeps the lock for another attempt. */
        @Override
        public void afterCompletion(int status) {
            if (endsLock && this == outer) {
                release();
            }
        }
    }
}
