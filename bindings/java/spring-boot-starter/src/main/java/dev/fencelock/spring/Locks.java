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
 * Runs fenced transactions where {@link Locked} has no effect: inside the same object, or for a part
 * of a method. Inject the bean by its type. For a plain lock, inject {@link Fencelock}.
 */
public final class Locks {
    final FencelockProperties properties;

    private final Fencelock client;
    private final Supplier<PlatformTransactionManager> manager;
    private final Warnings warnings = new Warnings("Locks.inTransaction");

    Locks(Fencelock client, Supplier<PlatformTransactionManager> manager, FencelockProperties properties) {
        this.client = client;
        this.manager = manager;
        this.properties = properties;
    }

    /**
     * Acquires a lock, runs a transaction and releases the lock after the commit's callbacks. The body
     * runs once at most. If a transaction is open, the body joins it, and the lock ends after its callbacks.
     * {@link Locked#fence} describes the fence and its errors.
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
        LockedCall call = new LockedCall(this, new ArrayList<>(names), LockSettings.FENCED, warnings);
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
