package dev.fencelock.spring;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.ResourceHolderSupport;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionSynchronizationUtils;
import org.springframework.transaction.support.TransactionTemplate;

/**
 * Suspends a transaction that has ended, and whose listeners are running.
 *
 * <p>Spring keeps such a transaction on the thread. A method would join it, and no commit would
 * follow under the lock. A rejection wouldn't help, because Spring only logs a listener's exception.
 */
final class EndedTransaction implements AutoCloseable {
    /** The classes that call a listener or a transactional block. */
    private static final Set<String> BOUNDARIES = Set.of(
            TransactionSynchronizationUtils.class.getName(),
            TransactionAspectSupport.class.getName(),
            TransactionTemplate.class.getName());

    private final Map<Object, Object> resources = SpringTransaction.resources();
    private final boolean wasActive = TransactionSynchronizationManager.isActualTransactionActive();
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
        boolean hasEnded = TransactionSynchronizationManager.isActualTransactionActive()
                ? SpringTransaction.current() == null
                : isBoundWithoutSynchronization() && isInListener();
        return hasEnded ? new EndedTransaction() : null;
    }

    /**
     * Returns true if only a transaction's resources are on the thread. A listener's first transactional
     * call leaves this state, but an open transaction with {@code SYNCHRONIZATION_NEVER} has it too.
     */
    private static boolean isBoundWithoutSynchronization() {
        return !TransactionSynchronizationManager.isSynchronizationActive()
                && TransactionSynchronizationManager.getResourceMap().values().stream()
                        .anyMatch(resource -> resource instanceof ResourceHolderSupport holder
                                && holder.isSynchronizedWithTransaction());
    }

    /**
     * Returns true if a listener makes this call outside any transactional block of its own. This reads
     * the stack, because neither a JDBC connection nor its holder shows that the transaction has ended.
     */
    private static boolean isInListener() {
        return StackWalker.getInstance()
                .walk(frames -> frames.filter(frame -> BOUNDARIES.contains(frame.getClassName()))
                        .findFirst())
                .filter(frame -> frame.getMethodName().equals("invokeAfterCompletion"))
                .isPresent();
    }

    @Override
    public void close() {
        resources.forEach(TransactionSynchronizationManager::bindResource);
        TransactionSynchronizationManager.setActualTransactionActive(wasActive);
        TransactionSynchronizationManager.setCurrentTransactionReadOnly(wasReadOnly);
        if (!callbacks.isEmpty()) {
            TransactionSynchronizationManager.initSynchronization();
            callbacks.forEach(TransactionSynchronizationManager::registerSynchronization);
        }
    }
}
