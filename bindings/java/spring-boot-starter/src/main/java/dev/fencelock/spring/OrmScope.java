package dev.fencelock.spring;

import dev.fencelock.Fence;
import dev.fencelock.UnfencedException;
import dev.fencelock.UnsupportedException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.BooleanSupplier;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Keeps one call under a lock from using what an ORM remembers from before the lock.
 *
 * <p>A session can be older than the lock because of open-in-view or an outer transaction. The
 * scope refreshes its entities, because changes of detached entities would be lost.
 */
final class OrmScope {
    private static final ThreadLocal<OrmScope> CURRENT = new ThreadLocal<>();

    /** The scope of the enclosing lock, or null. */
    final OrmScope outer = CURRENT.get();

    /** The rows that Hibernate has used in the body, each with the {@link #step} of its first use. */
    final Map<Object, Long> rows = new HashMap<>();

    /** Grows before and after each merge; see {@link HibernateMerges}. */
    long step;

    private final String name;

    /** The sessions that were open before the lock. */
    private final List<HibernateSession> older = new ArrayList<>();

    /** Each element becomes true if the body makes a change that its transaction doesn't store. */
    private final List<BooleanSupplier> strayChanges = new ArrayList<>();

    /** Prepares the thread's sessions. Call this before the wait for the lock. */
    OrmScope(String name, boolean isShared) {
        this.name = name;
        for (Object session : boundSessions()) {
            if (!Libraries.HAS_HIBERNATE || !HibernateSession.isSession(session)) {
                throw new UnsupportedException(
                        message("an EntityManager is open, and fencelock can only refresh Hibernate's"
                                + " entities. Set spring.jpa.open-in-view=false, and acquire the lock"
                                + " where the transaction begins"));
            }
            older.add(new HibernateSession(session, this));
        }
        // Other pending writes wait for the fence, but a shared lock would reject them.
        older.forEach(session -> session.beforeAcquire(isShared));
        if (Libraries.HAS_MYBATIS && isShared) {
            MyBatisSessions.flush();
        }
    }

    /** Returns the scope of the innermost body that the thread runs, or null. */
    static OrmScope current() {
        return CURRENT.get();
    }

    /** Returns true if no cache may answer the current thread. */
    static boolean isUnderLock() {
        return CURRENT.get() != null || !Fence.ofThisThread().isEmpty();
    }

    /** Returns work whose body runs in this scope. */
    <T, E extends Throwable> Locks.Work<T, E> around(Locks.Work<T, E> work) {
        return call -> {
            try {
                return work.run(call.with(this));
            } finally {
                // Another wait may follow, and a connection without auto-commit may still hold the row.
                // A method reference would need Hibernate on the class path.
                older.forEach(session -> session.disconnect());
            }
        };
    }

    /** Returns true if a rollback would detach entities that the caller may still use. */
    boolean holdsEntities() {
        List<Object> bound = boundSessions();
        return older.stream().anyMatch(session -> session.isIn(bound) && !session.isEmpty());
    }

    /**
     * Refreshes the sessions and runs the body. Call this in the body's transaction, if it has one.
     *
     * @param joins true if that transaction outlives the call
     */
    <T, E extends Throwable> T run(Locks.Body<T, E> body, boolean joins) throws E {
        CURRENT.set(this);
        try {
            beforeBody();
            return runBody(body, joins);
        } finally {
            if (outer == null) {
                CURRENT.remove();
            } else {
                CURRENT.set(outer);
            }
        }
    }

    private <T, E extends Throwable> T runBody(Locks.Body<T, E> body, boolean joins) throws E {
        try {
            T result = body.run();
            afterBody(joins);
            return result;
        } catch (Throwable error) {
            try {
                older.forEach(session -> session.afterFailure());
            } catch (RuntimeException second) {
                error.addSuppressed(second);
            }
            throw error;
        }
    }

    private void beforeBody() {
        strayChanges.clear();
        if (Libraries.HAS_MYBATIS) {
            MyBatisSessions.flush();
        }
        List<Object> bound = boundSessions();
        for (HibernateSession session : older) {
            if (session.isIn(bound)) {
                session.refresh();
            } else {
                session.watchEntities();
            }
        }
    }

    /** Fails if a change of the body would be lost, or written after the release. */
    private void afterBody(boolean joins) {
        if (strayChanges.stream().anyMatch(BooleanSupplier::getAsBoolean)) {
            throw new UnfencedException(
                    message("the method changed an object that was loaded before the lock, outside the"
                            + " method's transaction. Pass the entity's id, and load it under the lock"));
        }
        if (Libraries.HAS_MYBATIS && joins) {
            MyBatisSessions.flush();
        }
        List<Object> bound = boundSessions();
        older.stream().filter(session -> session.isIn(bound)).forEach(session -> session.afterBody(joins));
    }

    /** Makes {@link #afterBody} fail if the condition is false now, and true then. */
    void rejectLater(BooleanSupplier isChanged) {
        if (!isChanged.getAsBoolean()) {
            strayChanges.add(isChanged);
        }
    }

    String message(String text) {
        return "lock \"" + name + "\": " + text;
    }

    /** Returns the providers' own objects behind the entity managers that are bound to the thread. */
    private static List<Object> boundSessions() {
        List<Object> sessions = new ArrayList<>();
        for (Object holder : TransactionSynchronizationManager.getResourceMap().values()) {
            if (Libraries.HAS_JPA && holder instanceof EntityManagerHolder) {
                Object manager = Reflection.field(holder, "entityManager");
                if (manager != null) {
                    sessions.add(Reflection.call(manager, "getDelegate"));
                }
            }
        }
        return sessions;
    }
}
