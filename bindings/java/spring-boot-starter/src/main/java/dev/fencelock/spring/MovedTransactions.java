package dev.fencelock.spring;

import dev.fencelock.spring.fence.OrmSessions;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.LockSupport;
import org.apache.commons.logging.LogFactory;
import org.springframework.transaction.support.ResourceHolderSupport;

/**
 * Finds the transactions that another thread has ended. Their callbacks belong to the first thread, so
 * they never run, but each transaction manager still clears its holder after the commit or rollback.
 *
 * <p>One thread checks all holders once a second, so that a call needs no timer of its own.
 */
final class MovedTransactions {
    private static final Map<SpringTransaction, List<ResourceHolderSupport>> WATCHED = new ConcurrentHashMap<>();
    private static final AtomicBoolean HAS_THREAD = new AtomicBoolean();

    private MovedTransactions() {}

    /** Watches a transaction until {@link #forget}, given the holders that are bound to its thread. */
    static void watch(SpringTransaction transaction, Collection<Object> resources) {
        List<ResourceHolderSupport> holders = new ArrayList<>(resources.size());
        for (Object resource : resources) {
            // MyBatis needs a callback to clear its holder.
            if (resource instanceof ResourceHolderSupport holder
                    && holder.isSynchronizedWithTransaction()
                    && !OrmSessions.isMyBatis(holder)) {
                holders.add(holder);
            }
        }
        if (!holders.isEmpty()) {
            WATCHED.put(transaction, holders);
            if (!HAS_THREAD.get() && HAS_THREAD.compareAndSet(false, true)) {
                startThread();
            }
        }
    }

    /** Stops watching a transaction, and returns true if it was watched. */
    static boolean forget(SpringTransaction transaction) {
        return WATCHED.remove(transaction) != null;
    }

    private static void startThread() {
        try {
            Thread thread =
                    Thread.ofPlatform().name("fencelock-transactions").daemon().unstarted(MovedTransactions::run);
            // Tomcat would report the thread as a leak of the application.
            thread.setContextClassLoader(null);
            thread.start();
        } catch (OutOfMemoryError noThread) {
            // The call itself needs no thread, and the next one tries again.
            HAS_THREAD.set(false);
        }
    }

    private static void run() {
        do {
            // An interrupt would end each later pause at once.
            Thread.interrupted();
            LockSupport.parkNanos(TimeUnit.SECONDS.toNanos(1));
            try {
                WATCHED.forEach(MovedTransactions::endIfCleared);
            } catch (RuntimeException error) {
                LogFactory.getLog(Locked.class).warn("a lock wasn't released after its transaction", error);
            } finally {
                HAS_THREAD.set(false);
            }
        } while (!WATCHED.isEmpty() && HAS_THREAD.compareAndSet(false, true));
    }

    /** Waits for all holders, because chained managers commit one after the other. */
    private static void endIfCleared(SpringTransaction transaction, List<ResourceHolderSupport> holders) {
        if (holders.stream().noneMatch(ResourceHolderSupport::isSynchronizedWithTransaction) && forget(transaction)) {
            transaction.endWithoutCallbacks();
        }
    }
}
