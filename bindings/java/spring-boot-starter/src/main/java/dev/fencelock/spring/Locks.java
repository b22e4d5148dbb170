package dev.fencelock.spring;

import dev.fencelock.Fence;
import dev.fencelock.Fencelock;
import dev.fencelock.InvalidArgumentException;
import dev.fencelock.LockOptions;
import dev.fencelock.NamedLock;
import dev.fencelock.RustLock;
import dev.fencelock.TransactionOptions;
import java.sql.SQLException;
import java.time.Duration;
import java.util.function.Consumer;
import java.util.function.Supplier;
import org.springframework.transaction.CannotCreateTransactionException;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.TransactionCallback;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/**
 * Runs transactions under a lock where {@link Locked} has no effect: inside the same object,
 * or for a part of a method. The bean is called {@code locks}.
 */
public final class Locks {
    /**
     * The settings of {@link Locked}, apart from the name.
     *
     * @param isShared true if others can have the lock at the same time
     * @param timeout the longest wait for the lock; null = the time from the properties
     */
    record LockSettings(LockOptions options, boolean isShared, Duration timeout) {
        private static final LockSettings DEFAULTS =
                new LockSettings(LockOptions.defaults(), false, null);
    }

    /** Code that runs under a lock. */
    @FunctionalInterface
    interface LockedAction<T, E extends Throwable> {
        T run() throws E;
    }

    private final Fencelock client;
    private final Supplier<PlatformTransactionManager> manager;
    private final FencelockProperties properties;

    Locks(
            Fencelock client,
            Supplier<PlatformTransactionManager> manager,
            FencelockProperties properties) {
        this.client = client;
        this.manager = manager;
        this.properties = properties;
    }

    /**
     * Acquires a lock, runs a transaction and releases the lock after the commit. The body runs
     * once at most.
     *
     * @param <T> the type of the result
     * @param name the name of the lock
     * @param body the reads and writes
     * @return the result of the body
     * @throws dev.fencelock.LockTimeoutException if {@code fencelock.timeout} is over
     * @throws InvalidArgumentException if a transaction is open
     */
    public <T> T inTransaction(String name, TransactionCallback<T> body) {
        TransactionTemplate template = new TransactionTemplate(manager.get());
        try {
            return this.<T, RuntimeException>runLocked(
                    name, LockSettings.DEFAULTS, true, () -> template.execute(body));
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

    /**
     * Runs work under a lock. Its transactions raise the fence.
     *
     * @param repeatable true if the work does nothing before its first transaction
     * @param arguments the arguments of the work
     */
    <T, E extends Throwable> T runLocked(
            String name,
            LockSettings settings,
            boolean repeatable,
            LockedAction<T, E> work,
            Object... arguments)
            throws E, SQLException {
        if (HeldLock.isHeld(name)) {
            return work.run();
        }
        NamedLock lock = client.lock(name, settings.options().ttl(properties.ttl()));
        Duration timeout = settings.timeout() == null ? properties.timeout() : settings.timeout();
        if (TransactionSynchronizationManager.isActualTransactionActive()) {
            if (properties.openTransaction() == FencelockProperties.OpenTransaction.REFUSE) {
                throw new InvalidArgumentException(
                        "lock \"" + name + "\": a transaction is open, so what it has read may be"
                                + " older than the lock. Take the lock where the transaction begins: put"
                                + " @Locked on the outermost @Transactional method, and give"
                                + " @EnableTransactionManagement no order");
            }
            try (RustLock held = lock.acquire(timeout)) {
                return work.run();
            }
        }
        if (settings.isShared()) {
            try (RustLock held = lock.acquire(timeout);
                    HeldLock sharedLock = new HeldLock(name, null)) {
                return work.run();
            }
        }
        OpenEntityManagers.rejectStaleEntities(name, arguments);
        OpenEntityManagers.disconnect();
        return Fence.<T, E>run(
                lock,
                TransactionOptions.defaults().timeout(timeout),
                repeatable,
                fence -> {
                    try (HeldLock held = new HeldLock(name, fence)) {
                        OpenEntityManagers.clear();
                        return work.run();
                    }
                });
    }
}
