package dev.fencelock.spring;

import dev.fencelock.Fence;
import dev.fencelock.FencedTransaction;
import dev.fencelock.InvalidArgumentException;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import javax.sql.DataSource;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** A lock that the current thread holds for its transactions. */
final class HeldLock implements AutoCloseable {
    /**
     * The locks of each thread. A thread without a lock has no entry, although its transactions
     * read this too.
     */
    private static final ThreadLocal<List<HeldLock>> HELD = new ThreadLocal<>();

    private final String name;

    /** The fence; null if others can share the lock, which then protects no transaction. */
    private final Fence fence;

    /**
     * The databases in which a transaction of this thread has locked the row. A second one would
     * wait for the first.
     */
    private final Set<DataSource> fencedSources = Collections.newSetFromMap(new IdentityHashMap<>());

    /** The open transactions that began under this lock. */
    private final Map<TransactionExecution, FencedTransaction> transactions = new IdentityHashMap<>();

    HeldLock(String name, Fence fence) {
        this.name = name;
        this.fence = fence;
        if (HELD.get() == null) {
            HELD.set(new ArrayList<>());
        }
        HELD.get().add(this);
    }

    /** Returns the locks of the current thread, oldest first. */
    static List<HeldLock> ofThisThread() {
        List<HeldLock> held = HELD.get();
        return held == null ? List.of() : held;
    }

    /** Returns true if the current thread holds this lock exclusively. */
    static boolean isHeld(String name) {
        return ofThisThread().stream()
                .anyMatch(held -> held.fence != null && held.name.equals(name));
    }

    /** Rejects transactions that write, if others can have the lock at the same time. */
    void rejectIfShared() {
        if (fence == null) {
            throw new InvalidArgumentException(
                    "lock \"" + name + "\": others can have it at the same time, so it can't protect a"
                            + " transaction that writes. Use @Locked without limit and shared, or begin"
                            + " the transaction outside the method");
        }
    }

    /** Raises the fence in a transaction that has just begun, unless an outer one has done so. */
    void raise(TransactionExecution transaction, DataSource source, Connection connection, int depth)
            throws SQLException {
        if (fencedSources.contains(source)) {
            transactions.put(transaction, fence.watch(connection, depth));
            return;
        }
        transactions.put(transaction, fence.raise(connection, depth));
        fencedSources.add(source);
        TransactionSynchronizationManager.registerSynchronization(
                new TransactionSynchronization() {
                    /** Runs this before the callbacks of others, which may begin a transaction. */
                    @Override
                    public int getOrder() {
                        return HIGHEST_PRECEDENCE;
                    }

                    @Override
                    public void afterCommit() {
                        fencedSources.remove(source);
                    }

                    @Override
                    public void afterCompletion(int status) {
                        fencedSources.remove(source);
                    }
                });
    }

    /** Fails if the commit wouldn't store exactly the fenced work. */
    void verify(TransactionExecution transaction) throws SQLException {
        FencedTransaction fenced = transactions.get(transaction);
        if (fenced != null) {
            fenced.verify();
        }
    }

    /** Forgets a transaction that has ended. */
    void forget(TransactionExecution transaction) {
        FencedTransaction fenced = transactions.remove(transaction);
        if (fenced != null) {
            fenced.close();
        }
    }

    @Override
    public void close() {
        transactions.values().forEach(FencedTransaction::close);
        List<HeldLock> held = HELD.get();
        held.remove(this);
        if (held.isEmpty()) {
            HELD.remove();
        }
    }
}
