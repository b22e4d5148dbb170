package dev.fencelock.spring;

import dev.fencelock.InvalidArgumentException;
import jakarta.persistence.EntityManager;
import java.util.List;
import org.hibernate.Session;
import org.hibernate.engine.spi.SessionImplementor;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;

/**
 * The entity managers that were open before a lock was acquired, for example because of
 * {@code spring.jpa.open-in-view}. Their entities may be older than the lock.
 */
final class OpenEntityManagers {
    static final boolean HAS_JPA = isPresent("org.springframework.orm.jpa.EntityManagerHolder");
    private static final boolean HAS_HIBERNATE = isPresent("org.hibernate.Session");

    private OpenEntityManagers() {}

    private static boolean isPresent(String type) {
        return ClassUtils.isPresent(type, OpenEntityManagers.class.getClassLoader());
    }

    private static List<EntityManager> all() {
        return TransactionSynchronizationManager.getResourceMap().values().stream()
                .filter(EntityManagerHolder.class::isInstance)
                .map(holder -> ((EntityManagerHolder) holder).getEntityManager())
                .toList();
    }

    /** Clears the entity managers, so that later reads ask the database. */
    static void clear() {
        if (HAS_JPA) {
            all().forEach(EntityManager::clear);
        }
    }

    /**
     * Returns the connections to the pool. Otherwise, threads that wait for a lock could use up the
     * pool.
     */
    static void disconnect() {
        if (HAS_JPA && HAS_HIBERNATE) {
            for (EntityManager manager : all()) {
                manager.unwrap(SessionImplementor.class)
                        .getJdbcCoordinator()
                        .getLogicalConnection()
                        .manualDisconnect();
            }
        }
    }

    /**
     * Fails if {@link #clear} would lose a change, or detach an entity that the method works on.
     */
    static void rejectStaleEntities(String name, Object... arguments) {
        if (!HAS_JPA) {
            return;
        }
        for (EntityManager manager : all()) {
            if (HAS_HIBERNATE && manager.unwrap(Session.class).isDirty()) {
                throw new InvalidArgumentException(
                        "lock \"" + name + "\": entities were changed before the lock was acquired,"
                                + " so they may be based on old values. Load and change them under the"
                                + " lock");
            }
            for (Object argument : arguments) {
                if (isManaged(manager, argument)) {
                    throw new InvalidArgumentException(
                            "lock \"" + name + "\": an argument is an entity that was loaded before the"
                                    + " lock was acquired. Pass its id, and load it under the lock");
                }
            }
        }
    }

    private static boolean isManaged(EntityManager manager, Object argument) {
        try {
            return argument != null && manager.contains(argument);
        } catch (IllegalArgumentException noEntity) {
            return false;
        }
    }
}
