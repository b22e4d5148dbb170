package dev.fencelock.spring;

import dev.fencelock.Fencelock;
import dev.fencelock.InvalidArgumentException;
import dev.fencelock.LockOptions;
import dev.fencelock.NamedLock;
import dev.fencelock.spring.autoconfigure.FencelockProperties;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.List;
import java.util.function.Consumer;
import java.util.function.Supplier;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.TransactionCallback;
import org.springframework.transaction.support.TransactionTemplate;

/**
 * Runs code under a lock where {@link Locked} has no effect: inside the same object, or for part of
 * a method. Inject the bean by its type. Its locks follow {@code fencelock.ttl} and {@code
 * fencelock.timeout}. For other options, such as {@code maxHold}, inject {@link Fencelock}.
 */
public final class Locks {
    final FencelockProperties properties;

    private final Fencelock client;
    private final Supplier<PlatformTransactionManager> manager;
    private final Warnings plainWarnings = new Warnings("Locks.run or Locks.call");
    private final Warnings fencedWarnings = new Warnings("Locks.inTransaction");

    Locks(Fencelock client, Supplier<PlatformTransactionManager> manager, FencelockProperties properties) {
        this.client = client;
        this.manager = manager;
        this.properties = properties;
    }

    /**
     * Runs a body under a plain lock, as {@link Locked} does without a fence, so you need no database.
     * If a transaction is open, the lock lasts until that transaction's callbacks have run.
     *
     * @param <T> the type of the result
     * @param name the name of the lock
     * @param body the work, which must be done when the body returns
     * @return the result of the body
     * @throws dev.fencelock.LockTimeoutException if {@code fencelock.timeout} expires
     * @throws dev.fencelock.CancelledException if an interrupt ends the wait
     * @throws dev.fencelock.LockLostException if the lock was lost during the body
     * @throws dev.fencelock.UnfencedException if the body returns unfinished work, such as a future
     */
    public <T> T call(String name, Supplier<T> body) {
        LockedCall call = new LockedCall(this, Collections.singletonList(name), LockSettings.PLAIN, plainWarnings);
        return call.run(() -> call.runBody(() -> {
            T result = body.get();
            Object deferred = DeferredWork.findInValue(result);
            if (deferred != null) {
                throw DeferredWork.error(name, deferred);
            }
            return result;
        }));
    }

    /**
     * Does the same as {@link #call} for a body without a result.
     *
     * @param name the name of the lock
     * @param body the work
     */
    public void run(String name, Runnable body) {
        call(name, () -> {
            body.run();
            return null;
        });
    }

    /**
     * Acquires a lock, runs a transaction and releases the lock after the commit's callbacks. The
     * body runs at most once. If a transaction is open, the body joins it, and the lock ends after
     * its callbacks. {@link Locked#fence} describes the fence and its errors.
     *
     * @param <T> the type of the result
     * @param name the name of the lock
     * @param body the reads and writes
     * @return the result of the body
     * @throws dev.fencelock.LockTimeoutException if {@code fencelock.timeout} expires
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
        LockedCall call = new LockedCall(this, new ArrayList<>(names), LockSettings.FENCED, fencedWarnings);
        return call.run(() -> template.execute(status -> call.runBody(() -> body.doInTransaction(status))));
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
        inTransaction(names, status -> {
            body.accept(status);
            return null;
        });
    }

    /** Checks the names and the options, and returns their lock without acquiring it. */
    NamedLock lock(List<String> names, LockOptions options) {
        LockOptions withTtl = options.ttl(properties.getTtl());
        return names.size() == 1 ? client.lock(names.get(0), withTtl) : client.lockAll(names, withTtl);
    }
}
