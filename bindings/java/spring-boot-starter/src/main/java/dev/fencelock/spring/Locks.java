package dev.fencelock.spring;

import dev.fencelock.Fencelock;
import dev.fencelock.InvalidArgumentException;
import dev.fencelock.LockOptions;
import dev.fencelock.UnsupportedException;
import dev.fencelock.spring.autoconfigure.FencelockProperties;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.Objects;
import java.util.function.Consumer;
import java.util.function.Supplier;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.support.TransactionCallback;
import org.springframework.transaction.support.TransactionTemplate;

/**
 * Runs code under a lock where {@link Locked} has no effect: inside the same object, or for part of
 * a method. Inject the bean by its type. Its locks follow {@code fencelock.ttl} and {@code
 * fencelock.timeout}, unless you pass {@link LockOptions}. A unit test can create it with {@link #of}.
 */
// Not final, so that Spring can proxy the bean and a test can mock it.
public class Locks {
    private final LockFactory factory;
    private final Supplier<PlatformTransactionManager> manager;
    private final Warnings plainWarnings = new Warnings("Locks.run or Locks.call");
    private final Warnings fencedWarnings = new Warnings("Locks.inTransaction");

    Locks(LockFactory factory, Supplier<PlatformTransactionManager> manager) {
        this.factory = factory;
        this.manager = manager;
    }

    /**
     * Creates an instance without a Spring context, with a ttl and a timeout of 30 s. Its transactions
     * throw {@link UnsupportedException}, because it has no transaction manager.
     *
     * @param client the client, such as {@code Fencelock.connect("memory:")}, which you close yourself
     * @return the instance
     */
    public static Locks of(Fencelock client) {
        return new Locks(withDefaults(client), () -> {
            throw new UnsupportedException(
                    "Locks has no transaction manager; create it with Locks.of(client, manager)");
        });
    }

    /**
     * Does the same as {@link #of(Fencelock)} for code that runs transactions.
     *
     * @param client the client, which you close yourself
     * @param manager the transaction manager, whose SQL database needs the fence table
     * @return the instance
     */
    public static Locks of(Fencelock client, PlatformTransactionManager manager) {
        Objects.requireNonNull(manager, "manager");
        return new Locks(withDefaults(client), () -> manager);
    }

    private static LockFactory withDefaults(Fencelock client) {
        return new LockFactory(Objects.requireNonNull(client, "client"), new FencelockProperties());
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
        return call(name, LockOptions.defaults(), body);
    }

    /**
     * Does the same as {@link #call(String, Supplier)} with options, such as {@code maxHold}. If they
     * have a ttl or a timeout, it replaces the property's, and a timeout of zero makes one attempt. A
     * reader's lock always ends with the call.
     *
     * @param <T> the type of the result
     * @param name the name of the lock
     * @param options the options; a call that re-enters a lock doesn't change its ttl or {@code maxHold}
     * @param body the work, which must be done when the body returns
     * @return the result of the body
     * @throws InvalidArgumentException if an option is invalid
     */
    public <T> T call(String name, LockOptions options, Supplier<T> body) {
        LockSettings settings = LockSettings.plain(Objects.requireNonNull(options, "options"));
        LockedCall call = new LockedCall(factory, Collections.singletonList(name), settings, plainWarnings);
        return call.run(() -> call.runBody(() -> checkResult(name, body.get())));
    }

    private static <T> T checkResult(String name, T result) {
        Object deferred = DeferredWork.findInValue(result);
        if (deferred != null) {
            throw DeferredWork.error(name, deferred);
        }
        return result;
    }

    /**
     * Does the same as {@link #call(String, Supplier)} for a body without a result.
     *
     * @param name the name of the lock
     * @param body the work
     */
    public void run(String name, Runnable body) {
        run(name, LockOptions.defaults(), body);
    }

    /**
     * Does the same as {@link #call(String, LockOptions, Supplier)} for a body without a result.
     *
     * @param name the name of the lock
     * @param options the options
     * @param body the work
     */
    public void run(String name, LockOptions options, Runnable body) {
        call(name, options, () -> {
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
     * @throws dev.fencelock.UnfencedException if the body returns unfinished work, such as a future
     *     or a stream; the transaction then rolls back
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
        LockedCall call = new LockedCall(factory, new ArrayList<>(names), LockSettings.FENCED, fencedWarnings);
        String name = names.iterator().next();
        return call.run(() ->
                template.execute(status -> call.runBody(() -> checkResult(name, body.doInTransaction(status)))));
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
}
