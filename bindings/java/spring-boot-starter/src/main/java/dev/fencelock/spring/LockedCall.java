package dev.fencelock.spring;

import dev.fencelock.FencelockException;
import dev.fencelock.Internals;
import dev.fencelock.NamedLock;
import dev.fencelock.Reentry;
import dev.fencelock.RustLock;
import dev.fencelock.TransactionOptions;
import dev.fencelock.jdbc.Fence;
import dev.fencelock.spring.fence.OrmSessions;
import dev.fencelock.spring.fence.TransactionFence;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;

/**
 * One call under a lock. {@link #run} acquires the lock outside the method's transaction, and {@link
 * #runBody} ties it to that transaction from the inside.
 *
 * <p>A call keeps its lock until it returns. A call that joins a transaction keeps its lock until
 * that transaction's callbacks have run, because they may evict a cache that the next holder reads.
 */
final class LockedCall {
    @FunctionalInterface
    interface Work<T, E extends Throwable> {
        T run() throws E;
    }

    /** A step whose exception doesn't hide the exception of the work. */
    private interface Cleanup extends AutoCloseable {
        @Override
        void close();
    }

    private static final Log LOG = LogFactory.getLog(Locked.class);
    private static final String STALE_ENTITIES = "runs with JPA entities from before the lock, which Hibernate"
            + " doesn't read again. Call EntityManager.refresh on each one that the lock protects";

    private final LockFactory locks;
    private final List<String> names;
    private final LockSettings settings;
    private final Warnings warnings;

    /** The transaction that was open before the call, or null. */
    private final SpringTransaction outer = SpringTransaction.current();

    private final Map<Object, Object> outerResources = SpringTransaction.resources();

    /** One hold for each lease that the call re-enters, and one for all other names. */
    private final List<RustLock> holds = new ArrayList<>();

    /** The fence of each hold, if the call is fenced. */
    private final List<Fence> fences = new ArrayList<>();

    private boolean isReentry = true;
    private boolean endsWithOuter;
    private boolean hasCommitted;
    private boolean wasSkipped;

    LockedCall(LockFactory locks, List<String> names, LockSettings settings, Warnings warnings) {
        this.locks = locks;
        this.names = names;
        this.settings = settings;
        this.warnings = warnings;
    }

    /** Runs work that begins the transaction, if any, and calls {@link #runBody}. Returns null for a skip. */
    <T, E extends Throwable> T run(Work<T, E> work) throws E {
        try (EndedTransaction _ = EndedTransaction.suspend()) {
            return acquire(work);
        }
    }

    boolean wasSkipped() {
        return wasSkipped;
    }

    /** Takes the next hold, or runs the work if the holds have all names. */
    private <T, E extends Throwable> T acquire(Work<T, E> work) throws E {
        List<String> missing = new ArrayList<>(names);
        holds.forEach(hold -> missing.removeAll(hold.tokens().keySet()));
        if (missing.isEmpty()) {
            return work.run();
        }
        NamedLock lock = nextLock(missing);
        if (!settings.skipsIfLocked()) {
            return hold(lock, () -> acquire(work));
        }
        // The attempt is separate, so that no later timeout can pass for a taken lock.
        try (RustLock attempt = Reentry.tryAcquire(lock).orElse(null)) {
            if (attempt == null) {
                LOG.debug("lock \"" + lock.name() + "\": taken, so the call is skipped");
                wasSkipped = true;
                return null;
            }
            return hold(lock, () -> {
                attempt.close();
                return acquire(work);
            });
        }
    }

    /** Returns a lock that the thread already holds, or else the lock of all these names. */
    private NamedLock nextLock(List<String> missing) {
        for (String name : missing) {
            NamedLock lock = locks.lock(Collections.singletonList(name), settings.options());
            if (Reentry.depth(lock) > 0) {
                return lock;
            }
        }
        isReentry = false;
        return locks.lock(missing, settings.options());
    }

    private <T, E extends Throwable> T hold(NamedLock lock, Work<T, E> work) throws E {
        Duration timeout = settings.timeout() == null ? locks.properties.getTimeout() : settings.timeout();
        return settings.isFenced() ? holdFenced(lock, timeout, work) : holdPlain(lock, timeout, work);
    }

    private <T, E extends Throwable> T holdPlain(NamedLock lock, Duration timeout, Work<T, E> work) throws E {
        RustLock held = Reentry.acquire(lock, timeout);
        Cleanup release = () -> {
            if (hasCommitted) {
                releaseAndLogErrors(held);
            } else if (!endsWithOuter) {
                held.close();
            }
        };
        try (Cleanup _ = release) {
            holds.add(held);
            return work.run();
        }
    }

    /** Repeats the work if the fence asks for that, which only happens before the body. */
    private <T, E extends Throwable> T holdFenced(NamedLock lock, Duration timeout, Work<T, E> work) throws E {
        Fence.Body<T, E> attempt = fence -> {
            fences.add(fence);
            holds.add(fence.lock());
            try {
                return work.run();
            } finally {
                if (endsWithOuter) {
                    fence.keep();
                } else {
                    fences.remove(fence);
                    holds.remove(fence.lock());
                }
            }
        };
        try {
            boolean evicts = locks.properties.isEvictStale();
            return Fence.run(
                    lock, TransactionOptions.defaults().timeout(timeout).evictStale(evicts), attempt);
        } catch (SQLException ofTheWork) {
            // The fence's own errors are unchecked by now.
            @SuppressWarnings("unchecked")
            E declared = (E) ofTheWork;
            throw declared;
        }
    }

    /** Runs the body. Call this inside the method's transaction, if it has one. */
    <T, E extends Throwable> T runBody(Work<T, E> body) throws E {
        SpringTransaction transaction = SpringTransaction.current();
        if (transaction == null && settings.isFenced()) {
            throw TransactionFence.noTransaction(names.getFirst());
        }
        if (!settings.isFenced()) {
            // Advice inside the lock may have taken long.
            checkHolds();
            if (!isReentry
                    && !outerResources.isEmpty()
                    && !warnings.hasLogged(STALE_ENTITIES)
                    && OrmSessions.hasEntities(outerResources.values())) {
                warnings.warnOnce(STALE_ENTITIES);
            }
        }
        if (transaction == null) {
            return body.run();
        }
        return transaction == outer ? runJoined(body) : runInOwn(transaction, body);
    }

    private <T, E extends Throwable> T runInOwn(SpringTransaction transaction, Work<T, E> body) throws E {
        Map<Object, Object> resources = SpringTransaction.resources();
        resources.values().removeAll(outerResources.values());
        transaction.beforeCallbacks(isCommit -> hasCommitted |= isCommit);
        Runnable check = settings.isFenced() ? writeFence(transaction, resources)::verify : this::checkHolds;
        try {
            return body.run();
        } finally {
            // Spring also commits after a checked exception.
            transaction.checkBeforeCommit(check);
        }
    }

    private <T, E extends Throwable> T runJoined(Work<T, E> body) throws E {
        if (!isReentry) {
            warnings.warnOnce("joins an open transaction, whose earlier reads and snapshot may be older than the lock."
                    + " Unless it is shared, the lock lasts until the commit, so it can deadlock with other locks"
                    + " or rows. Lock all names where the transaction begins, in every caller");
        }
        if (Internals.isShared(settings.options())) {
            // A reader has no write to protect, and its caller may need the exclusive lock next.
            return body.run();
        }
        Runnable check = settings.isFenced() ? writeFence(outer, outerResources)::verify : this::checkHolds;
        endsWithOuter = true;
        outer.checkBeforeCommit(check);
        outer.afterCallbacks(this::release, outerResources.values());
        // The fence can't wait for the commit to be verified, because the caller may roll back to a savepoint.
        try (Cleanup _ = check::run) {
            return body.run();
        }
    }

    private TransactionFence writeFence(SpringTransaction transaction, Map<Object, Object> resources) {
        boolean hasEntities = OrmSessions.hasEntities(outerResources.values());
        if (hasEntities && !isReentry) {
            warnings.warnOnce(STALE_ENTITIES);
        }
        TransactionFence fence = new TransactionFence(
                fences, resources, locks.properties.getJdbc().isAllowLazyRouting());
        transaction.beforeCallbacks(_ -> fence.end());
        if (transaction == outer) {
            fence.join();
            OrmSessions.clearMyBatisCaches();
        } else {
            // A retry needs a rollback, which would detach the caller's entities and lose their changes.
            fence.begin(!hasEntities);
        }
        return fence;
    }

    private void checkHolds() {
        holds.forEach(RustLock::check);
    }

    private void release() {
        holds.forEach(LockedCall::releaseAndLogErrors);
        fences.forEach(Fence::close);
    }

    /** Releases after the transaction has ended, when an error could make the caller repeat the work. */
    private static void releaseAndLogErrors(RustLock held) {
        try {
            held.close();
        } catch (FencelockException error) {
            LOG.warn(error.getMessage());
        }
    }
}
