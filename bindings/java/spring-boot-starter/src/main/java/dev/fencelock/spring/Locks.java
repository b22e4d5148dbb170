package dev.fencelock.spring;

import dev.fencelock.Fence;
import dev.fencelock.Fencelock;
import dev.fencelock.FencelockException;
import dev.fencelock.LockOptions;
import dev.fencelock.NamedLock;
import dev.fencelock.RustLock;
import dev.fencelock.TransactionOptions;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.function.Consumer;
import java.util.function.Supplier;
import org.springframework.core.NestedRuntimeException;
import org.springframework.transaction.CannotCreateTransactionException;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.TransactionCallback;
import org.springframework.transaction.support.TransactionTemplate;

/**
 * Runs transactions under a lock where {@link Locked} has no effect: inside the same object,
 * or for a part of a method. The bean is called {@code locks}.
 */
public final class Locks {
    /** The settings of {@link Locked}, apart from the name. */
    static final class LockSettings {
        private static final LockSettings DEFAULTS =
                new LockSettings(LockOptions.defaults(), false, true, null);

        final LockOptions options;

        /** True if others can have the lock at the same time. */
        final boolean isShared;

        final boolean isFenced;

        /** The longest wait for the lock; null = the time from the properties. */
        final Duration timeout;

        LockSettings(LockOptions options, boolean isShared, boolean isFenced, Duration timeout) {
            this.options = options;
            this.isShared = isShared;
            this.isFenced = isFenced;
            this.timeout = timeout;
        }
    }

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

    private final Fencelock client;
    private final Supplier<PlatformTransactionManager> manager;
    private final FencelockProperties properties;
    private final DataSourceProxies dataSources;

    Locks(
            Fencelock client,
            Supplier<PlatformTransactionManager> manager,
            FencelockProperties properties,
            DataSourceProxies dataSources) {
        this.client = client;
        this.manager = manager;
        this.properties = properties;
        this.dataSources = dataSources;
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
     * @throws dev.fencelock.InvalidArgumentException if an open transaction reads from a snapshot
     */
    public <T> T inTransaction(String name, TransactionCallback<T> body) {
        TransactionTemplate template = new TransactionTemplate(manager.get());
        Work<T, RuntimeException> work =
                call -> template.execute(status -> call.runBody(() -> body.doInTransaction(status)));
        try {
            return runLocked(Collections.singletonList(name), LockSettings.DEFAULTS, work);
        } catch (SQLException error) {
            throw new CannotCreateTransactionException("The lock's fence was not raised", error);
        }
    }

    /**
     * Does the same as {@link #inTransaction} for a body without a result.
     *
     * @param name the name of the lock
     * @param body the reads and writes
     */
    public void runInTransaction(String name, Consumer<TransactionStatus> body) {
        inTransaction(
                name,
                status -> {
                    body.accept(status);
                    return null;
                });
    }

    /** Runs work under those names that the thread doesn't hold yet. */
    <T, E extends Throwable> T runLocked(List<String> names, LockSettings settings, Work<T, E> work)
            throws E, SQLException {
        List<String> missing = new ArrayList<>(names);
        for (Fence fence : Fence.ofThisThread()) {
            if (!fence.isShared()) {
                missing.removeAll(fence.lock().tokens().keySet());
            }
        }
        try {
            if (missing.isEmpty()) {
                return work.run(new LockedCall(names.get(0), settings, dataSources, null, null));
            }
            LockOptions options = settings.options.ttl(properties.getTtl());
            NamedLock lock =
                    missing.size() == 1
                            ? client.lock(missing.get(0), options)
                            : client.lockAll(missing, options);
            Duration timeout = settings.timeout == null ? properties.getTimeout() : settings.timeout;
            OpenEntityManagers.beforeAcquire(lock.name());
            return settings.isFenced && !settings.isShared
                    ? runFenced(lock, timeout, settings, work)
                    : runWithoutRow(lock.acquire(timeout), settings, work);
        } catch (NestedRuntimeException error) {
            throw unwrap(error);
        }
    }

    private <T, E extends Throwable> T runFenced(
            NamedLock lock, Duration timeout, LockSettings settings, Work<T, E> work)
            throws E, SQLException {
        return Fence.<T, E>run(
                lock,
                TransactionOptions.defaults().timeout(timeout).evictStale(properties.isEvictStale()),
                fence -> {
                    LockedCall call = new LockedCall(lock.name(), settings, dataSources, fence.lock(), fence);
                    try {
                        return work.run(call);
                    } finally {
                        if (call.handOverToTransaction()) {
                            fence.keep();
                        }
                    }
                });
    }

    private <T, E extends Throwable> T runWithoutRow(RustLock held, LockSettings settings, Work<T, E> work)
            throws E {
        LockedCall call = new LockedCall(held.name(), settings, dataSources, held, null);
        Release release =
                () -> {
                    if (!call.handOverToTransaction()) {
                        held.close();
                    }
                };
        try (Release last = release;
                Fence readsOnly = settings.isFenced ? Fence.shared(held) : null) {
            return work.run(call);
        }
    }

    /** A step whose exception doesn't hide the exception of the work. */
    private interface Release extends AutoCloseable {
        @Override
        void close();
    }

    /** Returns the fence's own exception if Spring, JPA or MyBatis has wrapped it. */
    private static RuntimeException unwrap(NestedRuntimeException error) {
        for (Throwable cause = error; cause != null; cause = cause.getCause()) {
            if (cause instanceof FencelockException) {
                return (FencelockException) cause;
            }
        }
        return error;
    }
}
