package dev.fencelock.spring;

import dev.fencelock.InvalidArgumentException;
import dev.fencelock.UnfencedException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.IdentityHashMap;
import java.util.Iterator;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Supplier;
import org.hibernate.FlushMode;
import org.hibernate.Hibernate;
import org.hibernate.LockMode;
import org.hibernate.Session;
import org.hibernate.bytecode.enhance.spi.LazyPropertyInitializer;
import org.hibernate.collection.spi.PersistentCollection;
import org.hibernate.engine.spi.EntityEntry;
import org.hibernate.engine.spi.PersistenceContext;
import org.hibernate.engine.spi.SessionImplementor;
import org.hibernate.engine.spi.Status;
import org.hibernate.persister.collection.CollectionPersister;
import org.hibernate.persister.entity.EntityPersister;
import org.hibernate.type.Type;
import org.springframework.dao.OptimisticLockingFailureException;
import org.springframework.dao.support.DataAccessUtils;
import org.springframework.orm.ObjectRetrievalFailureException;
import org.springframework.orm.jpa.vendor.HibernateJpaDialect;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** A session of Hibernate 5.6, 6 or 7 that was open before a lock was acquired. */
final class HibernateSession {
    /** The fields in which Hibernate's collections keep their elements. */
    private static final String[] ELEMENT_FIELDS = {"bag", "collection", "list", "map", "set", "values"};

    /** Hibernate counts an attribute as changed if it doesn't equal its own copy. */
    private static final String EQUALS_HINT = ". If you changed nothing, give each converted attribute equals()";

    private final SessionImplementor session;
    private final PersistenceContext context;
    private final OrmScope scope;

    HibernateSession(Object session, OrmScope scope) {
        this.session = (SessionImplementor) session;
        this.context = this.session.getPersistenceContext();
        this.scope = scope;
    }

    static boolean isSession(Object delegate) {
        return delegate instanceof SessionImplementor;
    }

    boolean isIn(List<Object> sessions) {
        return sessions.stream().anyMatch(other -> other == session);
    }

    /** Returns true if the session has neither entities nor lazy proxies. */
    boolean isEmpty() {
        // Newer versions keep the proxies in the map of the entities.
        String field = Reflection.hasField(context, "proxiesByKey") ? "proxiesByKey" : "entitiesByKey";
        Map<?, ?> proxies = (Map<?, ?>) Reflection.field(context, field);
        return context.getNumberOfManagedEntities() == 0 && (proxies == null || proxies.isEmpty());
    }

    private boolean canFlush() {
        return session.isTransactionInProgress() && session.getHibernateFlushMode() != FlushMode.MANUAL;
    }

    void beforeAcquire(boolean flushesNow) {
        if (!TransactionSynchronizationManager.isActualTransactionActive()) {
            rejectOlderChanges();
            disconnect();
        } else if (flushesNow && canFlush()) {
            flushOlderChanges();
        }
    }

    /** Returns an idle connection. Otherwise, the threads that wait for a lock could use up the pool. */
    void disconnect() {
        if (!TransactionSynchronizationManager.isActualTransactionActive()
                && session.isOpen()
                && !session.isTransactionInProgress()) {
            session.getJdbcCoordinator().getLogicalConnection().manualDisconnect();
        }
    }

    private void rejectOlderChanges() {
        if (session.isDirty()) {
            throw new InvalidArgumentException(
                    scope.message("entities were changed before the lock was acquired, so they may be"
                            + " based on old values. Load and change them under the lock" + EQUALS_HINT));
        }
    }

    /**
     * Writes the changes that an outer transaction has made. An update writes all columns, so it
     * could undo the work of the last holder. Without a version, the row must still be as it was read.
     */
    private void flushOlderChanges() {
        for (Map.Entry<Object, EntityEntry> each : entities()) {
            if (isDirty(each.getKey(), each.getValue()) && isOutdated(each.getKey(), each.getValue())) {
                session.markForRollbackOnly();
                throw new OptimisticLockingFailureException(
                        scope.message("a " + each.getValue().getEntityName() + " was changed before the"
                                + " lock was acquired, and another transaction has changed its row. Load"
                                + " and change it under the lock" + EQUALS_HINT));
            }
        }
        translateErrors(session::flush);
    }

    private boolean isDirty(Object entity, EntityEntry entry) {
        return entry.getStatus() == Status.MANAGED && entry.isExistsInDatabase() && differs(entity, entry);
    }

    private boolean isOutdated(Object entity, EntityEntry entry) {
        if (entry.getPersister().isVersioned() || entry.getLockMode() == LockMode.WRITE) {
            return false;
        }
        // A second session loads the row, because Hibernate 6's database snapshot shows false changes.
        Object builder = Reflection.call(Reflection.call(session, "sessionWithOptions"), "connection");
        try (Session probe = (Session) Reflection.call(builder, "openSession")) {
            Object now = probe.find(entity.getClass(), Reflection.call(entry, "getId"));
            return now == null || differs(Hibernate.unproxy(now), entry);
        }
    }

    /** Compares the columns of an entity with those that the entry has loaded. */
    private boolean differs(Object entity, EntityEntry entry) {
        EntityPersister persister = entry.getPersister();
        Type[] types = persister.getPropertyTypes();
        Object[] values = persister.getPropertyValues(entity);
        int[] dirty = persister.findDirty(values, entry.getLoadedState(), entity, session);
        return dirty != null && Arrays.stream(dirty).anyMatch(i -> !types[i].isCollectionType());
    }

    /** Reads all entities again. The caller's references to them and their parts stay valid. */
    void refresh() {
        if (canFlush()) {
            flushOlderChanges();
        } else {
            rejectOlderChanges();
        }
        List<Runnable> repairs = new ArrayList<>();
        List<Map.Entry<Object, EntityEntry>> entities = entities();
        entities.forEach(each -> keepValues(each.getKey(), each.getValue().getPersister(), repairs));
        Map<Object, PersistentCollection> oldCollections = collections();
        try {
            for (Map.Entry<Object, EntityEntry> each : entities) {
                // A new entry shows that a cascade has refreshed the entity.
                if (context.getEntry(each.getKey()) == each.getValue()) {
                    translateErrors(() -> session.refresh(each.getKey()));
                }
            }
            collections().forEach((key, successor) -> keepElements(oldCollections.get(key), successor));
        } catch (ObjectRetrievalFailureException deleted) {
            throw new OptimisticLockingFailureException(
                    scope.message("an entity was loaded before the lock was acquired, and its row has been"
                            + " deleted. Retry the request, or only load the entity under the lock"),
                    deleted);
        } finally {
            repairs.forEach(Runnable::run);
            collections().forEach((key, successor) -> forward(oldCollections.get(key), successor));
        }
    }

    /**
     * Adds the steps that give an entity its embedded objects and other mutable values back, which a
     * refresh replaces. An outdated value can't go back, so a change of that value would be lost.
     */
    private void keepValues(Object entity, EntityPersister persister, List<Runnable> repairs) {
        Type[] types = persister.getPropertyTypes();
        Object[] values = persister.getPropertyValues(entity);
        for (int i = 0; i < types.length; i++) {
            int index = i;
            Type type = types[i];
            Object old = values[i];
            if (type.isMutable() && old != null && isFetched(old)) {
                repairs.add(
                        () -> {
                            if (isEqual(type, old, persister.getPropertyValue(entity, index))) {
                                persister.setPropertyValue(entity, index, old);
                            } else {
                                watch(type, () -> old);
                            }
                        });
            }
        }
    }

    /**
     * Moves the elements of a replaced collection to its successor, unless they are outdated. So the
     * caller's iterators and embedded elements stay valid.
     */
    private void keepElements(PersistentCollection old, PersistentCollection successor) {
        if (old == null || old == successor || !old.wasInitialized()) {
            return;
        }
        translateErrors(successor::forceInitialization);
        CollectionPersister persister = persisterOf(successor);
        if (!hasSameElements(old, successor, persister)) {
            watchElements(old, persister);
            return;
        }
        for (String field : ELEMENT_FIELDS) {
            if (Reflection.hasField(old, field)) {
                Reflection.setField(successor, field, Reflection.field(old, field));
            }
        }
        // A flush now compares the elements, because an old iterator doesn't report its changes.
        Reflection.setField(successor, "directlyAccessible", true);
    }

    private boolean hasSameElements(
            PersistentCollection old, PersistentCollection successor, CollectionPersister persister) {
        Iterator<?> before = old.entries(persister);
        Iterator<?> now = successor.entries(persister);
        while (before.hasNext() && now.hasNext()) {
            Object element = old.getElement(before.next());
            if (!isEqual(persister.getElementType(), element, successor.getElement(now.next()))) {
                return false;
            }
        }
        // A lookup also fails if the refresh has changed a hash code.
        return !before.hasNext() && !now.hasNext() && keysOf(old).containsAll(keysOf(successor));
    }

    private static Set<?> keysOf(Object collection) {
        Object keys = collection instanceof Map ? ((Map<?, ?>) collection).keySet() : collection;
        return keys instanceof Set ? (Set<?>) keys : Collections.emptySet();
    }

    private CollectionPersister persisterOf(PersistentCollection collection) {
        return context.getCollectionEntry(collection).getLoadedPersister();
    }

    /** Turns a collection that a refresh has replaced into a view of its successor. */
    private void forward(PersistentCollection old, PersistentCollection successor) {
        if (old != null && successor != old) {
            for (String field : ELEMENT_FIELDS) {
                if (Reflection.hasField(old, field)) {
                    Reflection.setField(old, field, successor);
                }
            }
            Reflection.setField(old, "initialized", true);
            // A flush now fails if the view is assigned to an entity, and doesn't use its old snapshot.
            old.setCurrentSession(session);
        }
    }

    /** Rejects changes in this suspended session, which would write them after the release. */
    void watchEntities() {
        Set<Object> watched = Collections.newSetFromMap(new IdentityHashMap<>());
        for (Map.Entry<Object, EntityEntry> each : entities()) {
            watched.add(each.getKey());
            EntityPersister persister = each.getValue().getPersister();
            Type[] types = persister.getPropertyTypes();
            Object[] values = persister.getPropertyValues(each.getKey());
            for (int i = 0; i < types.length; i++) {
                int index = i;
                if (isFetched(values[i])) {
                    watch(types[i], () -> persister.getPropertyValue(each.getKey(), index));
                }
            }
        }
        for (PersistentCollection collection : collections().values()) {
            scope.rejectLater(collection::isDirty);
            watchElements(collection, persisterOf(collection));
        }
        // The body can load further entities through lazy proxies and collections.
        scope.rejectLater(
                () ->
                        entities().stream()
                                .filter(each -> !watched.contains(each.getKey()))
                                .anyMatch(each -> isDirty(each.getKey(), each.getValue())));
    }

    private void watchElements(PersistentCollection collection, CollectionPersister persister) {
        if (collection.wasInitialized() && persister != null && persister.getElementType().isMutable()) {
            for (Iterator<?> entries = collection.entries(persister); entries.hasNext(); ) {
                Object element = collection.getElement(entries.next());
                watch(persister.getElementType(), () -> element);
            }
        }
    }

    private void watch(Type type, Supplier<Object> value) {
        Object copy = type.deepCopy(value.get(), session.getFactory());
        scope.rejectLater(() -> !isEqual(type, copy, value.get()));
    }

    void afterBody(boolean joins) {
        if (canFlush()) {
            if (joins) {
                translateErrors(session::flush);
            }
        } else if (session.isDirty()) {
            throw new UnfencedException(
                    scope.message("the method changed entities outside a writing transaction, so a later"
                            + " one would store them without the lock. Make the method @Transactional"
                            + EQUALS_HINT));
        }
    }

    /** Detaches the entities as a rollback does, if a later transaction would store a failed change. */
    void afterFailure() {
        if (session.isOpen() && !session.isTransactionInProgress() && session.isDirty()) {
            session.clear();
        }
    }

    private boolean isEqual(Type type, Object one, Object other) {
        if (one == null || other == null) {
            return one == other;
        }
        return one == other || type.isEqual(one, other, session.getFactory());
    }

    private static boolean isFetched(Object value) {
        return value != LazyPropertyInitializer.UNFETCHED_PROPERTY;
    }

    private List<Map.Entry<Object, EntityEntry>> entities() {
        List<Map.Entry<Object, EntityEntry>> loaded = new ArrayList<>();
        for (Map.Entry<Object, EntityEntry> each : context.reentrantSafeEntityEntries()) {
            if (Hibernate.isInitialized(each.getKey())) {
                loaded.add(each);
            }
        }
        return loaded;
    }

    @SuppressWarnings({"unchecked", "deprecation"})
    private Map<Object, PersistentCollection> collections() {
        return new HashMap<>((Map<Object, PersistentCollection>) context.getCollectionsByKey());
    }

    /** Throws the same exceptions as a repository or a commit. */
    private static void translateErrors(Runnable work) {
        try {
            work.run();
        } catch (RuntimeException error) {
            throw DataAccessUtils.translateIfNecessary(error, new HibernateJpaDialect());
        }
    }
}
