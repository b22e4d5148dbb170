package dev.fencelock.spring;

import dev.fencelock.Fence;
import dev.fencelock.Fencelock;
import dev.fencelock.FencelockException;
import dev.fencelock.InvalidArgumentException;
import dev.fencelock.LockOptions;
import dev.fencelock.NamedLock;
import dev.fencelock.RustLock;
import dev.fencelock.TransactionOptions;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.List;
import java.util.function.Consumer;
import java.util.function.Supplier;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.dao.DataAccessException;
import org.springframework.transaction.CannotCreateTransactionException;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionException;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.TransactionCallback;
import org.springframework.transaction.support.TransactionTemplate;

/**
 * Runs transactions under a lock where {@link Locked} has no effect: inside the same object,
 * or for a part of a method. Inject the bean by its type.
 */
public final class Locks {
    /** The user's code. */
    @FunctionalInterface
    interface Body<T, E extends Throwable> {
        T run() throws E;
    }

    /** Begins the transaction if there is one, and calls {@link LockedCall#runBody} in it. */
    @FunctionalInterface
    interface Work<T, E extends Throwable> {
        T run(LockedCall call) throws E;
    }

    private static final Log LOG = LogFactory.getLog(Locks.class);

    private final Fencelock client;
    private final Supplier<PlatformTransactionManager> manager;
    private final FencelockProperties properties;
    private final DatabaseBeans databases;

    Locks(
            Fencelock client,
            Supplier<PlatformTransactionManager> manager,
            FencelockProperties properties,
            DatabaseBeans databases) {
        this.client = client;
        this.manager = manager;
        this.properties = properties;
        this.databases = databases;
    }

    /**
     * Acquires a lock, runs a transaction and releases the lock after the commit. The body runs
     * once at most. If a transaction is open, the body joins it, and the lock ends with it.
     *
     * @param <T> the type of the result
     * @param name the name of the lock
     * @param body the reads and writes
     * @return the result of the body
     * @throws dev.fencelock.LockTimeoutException if {@code fencelock.timeout} is over
     * @throws InvalidArgumentException if an open transaction reads from a snapshot
     */
    public <T> T inTransaction(String name, TransactionCallback<T> body) {
        return inTransaction(Collections.singletonList(name), body);
    }

    /**
     * Does the same as {@link #inTransaction(String, TransactionCallback)} under several names. They
     * are acquired together and in sorted order, so opposite transfers can't deadlock.
     *
     * @param <T> the type of the result
     * @param names one or more names; duplicates count once
     * @param body the reads and writes
     * @return the result of the body
     * @throws InvalidArgumentException if there is no name
     */
    public <T> T inTransaction(Collection<String> names, TransactionCallback<T> body) {
        if (names.isEmpty()) {
            throw new InvalidArgumentException("there is no name to lock; pass one or more names");
        }
        TransactionTemplate template = new TransactionTemplate(manager.get());
        Work<T, RuntimeException> work =
                call -> template.execute(status -> call.runBody(() -> body.doInTransaction(status)));
        try {
            return runLocked(new ArrayList<>(names), LockSettings.DEFAULTS, work);
        } catch (SQLException error) {
            throw new CannotCreateTransactionException("The lock's fence was not raised", error);
        }
    }

    /**
     * Does the same as {@link #inTransaction(String, TransactionCallback)} for a body without a result.
     *
     * @param name the name of the lock
     * @param body the reads and writes
     */
    public void runInTransaction(String name, Consumer<TransactionStatus> body) {
        runInTransaction(Collections.singletonList(name), body);
    }

    /**
     * Does the same as {@link #inTransaction(Collection, TransactionCallback)} for a body without a
     * result.
     *
     * @param names one or more names
     * @param body the reads and writes
     */
    public void runInTransaction(Collection<String> names, Consumer<TransactionStatus> body) {
        inTransaction(
                names,
                status -> {
                    body.accept(status);
                    return null;
                });
    }

    /** Runs work under those names that the thread doesn't hold yet. Returns null for a skip. */
    <T, E extends Throwable> T runLocked(List<String> names, LockSettings settings, Work<T, E> work)
            throws E, SQLException {
        List<String> missing = new ArrayList<>(names);
        missing.removeIf(this::isReentry);
        try {
            if (missing.isEmpty()) {
                try (EndedTransaction ended = EndedTransaction.suspend()) {
                    return new LockedCall(names.get(0), settings, databases, null, null).run(work);
                }
            }
            NamedLock lock = lock(missing, settings.options);
            if (settings.isFenced) {
                databases.hidden.check(lock.name());
            }
            databases.orms.check(lock.name());
            Work<T, E> fresh = new OrmScope(lock.name(), settings.isShared).around(work);
            try (EndedTransaction ended = EndedTransaction.suspend()) {
                return settings.skipsIfLocked ? runOrSkip(lock, settings, fresh) : run(lock, settings, fresh);
            }
        } catch (DataAccessException | TransactionException error) {
            throw unwrap(error);
        }
    }

    /** Returns true if the thread works under an exclusive fence of this name. */
    private boolean isReentry(String name) {
        boolean isFenced =
                Fence.ofThisThread().stream()
                        .anyMatch(fence -> !fence.isShared() && fence.lock().tokens().containsKey(name));
        if (isFenced && client.lock(name).holdCount() == 0) {
            throw new InvalidArgumentException(
                    "lock \"" + name + "\": this thread holds the name through another client, whose"
                            + " server may differ. Share one Fencelock bean, or use another name");
        }
        return isFenced;
    }

    /** Checks the names and the options, and returns their lock without acquiring it. */
    NamedLock lock(List<String> names, LockOptions options) {
        LockOptions withTtl = options.ttl(properties.getTtl());
        return names.size() == 1 ? client.lock(names.get(0), withTtl) : client.lockAll(names, withTtl);
    }

    /** Makes the attempt on its own, so that no later timeout can pass for a taken lock. */
    private <T, E extends Throwable> T runOrSkip(NamedLock lock, LockSettings settings, Work<T, E> work)
            throws E, SQLException {
        try (RustLock attempt = lock.tryAcquire().orElse(null)) {
            if (attempt == null) {
                LOG.debug("lock \"" + lock.name() + "\": taken, so the call is skipped");
                return null;
            }
            Work<T, E> underOwnHold =
                    call -> {
                        // The call has re-entered the lock, and decides when it ends.
                        attempt.close();
                        return work.run(call);
                    };
            return run(lock, settings, underOwnHold);
        }
    }

    private <T, E extends Throwable> T run(NamedLock lock, LockSettings settings, Work<T, E> work)
            throws E, SQLException {
        Duration timeout = settings.timeout == null ? properties.getTimeout() : settings.timeout;
        return settings.isFenced && !settings.isShared
                ? runFenced(lock, timeout, settings, work)
                : runWithoutRow(lock.acquire(timeout), settings, work);
    }

    private <T, E extends Throwable> T runFenced(
            NamedLock lock, Duration timeout, LockSettings settings, Work<T, E> work)
            throws E, SQLException {
        return Fence.<T, E>run(
                lock,
                TransactionOptions.defaults().timeout(timeout).evictStale(properties.isEvictStale()),
                fence -> {
                    LockedCall call = new LockedCall(lock.name(), settings, databases, fence.lock(), fence);
                    try {
                        return call.run(work);
                    } finally {
                        if (call.handOverToTransaction()) {
                            fence.keep();
                        }
                    }
                });
    }

    private <T, E extends Throwable> T runWithoutRow(RustLock held, LockSettings settings, Work<T, E> work)
            throws E {
        LockedCall call = new LockedCall(held.name(), settings, databases, held, null);
        Release release =
                () -> {
                    if (!call.handOverToTransaction()) {
                        held.close();
                    }
                };
        try (Release last = release;
                Fence readsOnly = settings.isFenced ? Fence.shared(held) : null) {
            call.readsOnly = readsOnly;
            return call.run(work);
        }
    }

    /** A step whose exception doesn't hide the exception of the work. */
    private interface Release extends AutoCloseable {
        @Override
        void close();
    }

    /** Returns the fence's own exception if Spring, JPA or MyBatis has wrapped it. */
    static RuntimeException unwrap(RuntimeException error) {
        for (Throwable cause = error; cause != null; cause = cause.getCause()) {
            if (cause instanceof FencelockException) {
                return (FencelockException) cause;
            }
        }
        return error;
    }
}
