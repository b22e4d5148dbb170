package dev.fencelock.spring;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Suspends a transaction that has ended, and whose listeners are running.
 *
 * <p>Spring keeps such a transaction on the thread. A method would join it, and no commit would
 * follow under the lock. A rejection wouldn't help, because Spring only logs a listener's exception.
 */
final class EndedTransaction implements AutoCloseable {
    private final Map<Object, Object> resources = SpringTransaction.resources();
    private final boolean wasReadOnly = TransactionSynchronizationManager.isCurrentTransactionReadOnly();

    /** Spring only has these during {@code afterCommit}. */
    private final List<TransactionSynchronization> callbacks = new ArrayList<>();

    private EndedTransaction() {
        if (TransactionSynchronizationManager.isSynchronizationActive()) {
            callbacks.addAll(TransactionSynchronizationManager.getSynchronizations());
            TransactionSynchronizationManager.clearSynchronization();
        }
        resources.keySet().forEach(TransactionSynchronizationManager::unbindResource);
        TransactionSynchronizationManager.setActualTransactionActive(false);
        TransactionSynchronizationManager.setCurrentTransactionReadOnly(false);
    }

    /** Returns null if the thread has no such transaction. */
    static EndedTransaction suspend() {
        boolean hasEnded =
                TransactionSynchronizationManager.isActualTransactionActive() && SpringTransaction.current() == null;
        return hasEnded ? new EndedTransaction() : null;
    }

    @Override
    public void close() {
        resources.forEach(TransactionSynchronizationManager::bindResource);
        TransactionSynchronizationManager.setActualTransactionActive(true);
        TransactionSynchronizationManager.setCurrentTransactionReadOnly(wasReadOnly);
        if (!callbacks.isEmpty()) {
            TransactionSynchronizationManager.initSynchronization();
            callbacks.forEach(TransactionSynchronizationManager::registerSynchronization);
        }
    }
}
