package dev.fencelock.spring;

import dev.fencelock.InvalidArgumentException;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.util.Arrays;
import java.util.function.Consumer;
import org.hibernate.Hibernate;
import org.hibernate.boot.Metadata;
import org.hibernate.boot.spi.BootstrapContext;
import org.hibernate.engine.spi.EntityEntry;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.event.service.spi.EventListenerGroup;
import org.hibernate.event.service.spi.EventListenerRegistry;
import org.hibernate.event.spi.EventType;
import org.hibernate.event.spi.MergeEvent;
import org.hibernate.event.spi.MergeEventListener;
import org.hibernate.event.spi.PostInsertEvent;
import org.hibernate.event.spi.PostInsertEventListener;
import org.hibernate.event.spi.PostLoadEvent;
import org.hibernate.event.spi.PostLoadEventListener;
import org.hibernate.integrator.spi.Integrator;
import org.hibernate.persister.entity.EntityPersister;
import org.hibernate.service.spi.SessionFactoryServiceRegistry;

/**
 * Rejects a merge under a lock if it overwrites a row that Hibernate hasn't read under that lock.
 * The merged entity may be older than the lock, and only a version would show that. Hibernate loads
 * this class as a service; it isn't for your code.
 *
 * @hidden
 */
public final class HibernateMerges implements Integrator {
    /** Limits the memory of a long job. Merges of further rows are not checked. */
    private static final int MAX_ROWS = 100_000;

    /** Creates the service. */
    public HibernateMerges() {}

    @Override
    public void integrate(
            Metadata metadata, SessionFactoryImplementor factory, SessionFactoryServiceRegistry unused) {
        integrate(metadata, (BootstrapContext) null, factory);
    }

    /**
     * Adds the listeners. Hibernate 6 and 7 call this method.
     *
     * @param metadata the mapping
     * @param bootstrap unused
     * @param factory the factory that Hibernate is building
     */
    public void integrate(
            Metadata metadata, BootstrapContext bootstrap, SessionFactoryImplementor factory) {
        EventListenerRegistry registry =
                factory.getServiceRegistry().getService(EventListenerRegistry.class);
        Recorder recorder = new Recorder();
        registry.getEventListenerGroup(EventType.POST_LOAD).appendListener(recorder);
        registry.getEventListenerGroup(EventType.POST_INSERT).appendListener(recorder);
        EventListenerGroup<MergeEventListener> merge = registry.getEventListenerGroup(EventType.MERGE);
        // A group takes one listener of each class, so the second proxy has another interface.
        merge.prependListener(listener(event -> {}, MergeEventListener.class));
        merge.appendListener(listener(HibernateMerges::check, MergeEventListener.class, Cloneable.class));
    }

    @Override
    public void disintegrate(SessionFactoryImplementor factory, SessionFactoryServiceRegistry unused) {}

    /** Returns a proxy, because the method for cascades differs between the versions. */
    private static MergeEventListener listener(Consumer<MergeEvent> action, Class<?>... interfaces) {
        InvocationHandler handler =
                (self, method, arguments) -> {
                    OrmScope scope = OrmScope.current();
                    if (method.getDeclaringClass() == Object.class) {
                        return method.invoke(action, arguments);
                    } else if (scope != null) {
                        action.accept((MergeEvent) arguments[0]);
                        // A cascade has a second argument, and belongs to the step of its merge.
                        if (arguments.length == 1) {
                            scope.step++;
                        }
                    }
                    return null;
                };
        ClassLoader loader = MergeEventListener.class.getClassLoader();
        return (MergeEventListener) Proxy.newProxyInstance(loader, interfaces, handler);
    }

    /** Fails if the merge has copied a detached entity to a row that the merge itself has loaded. */
    private static void check(MergeEvent event) {
        if (event.getResult() == null || !Hibernate.isInitialized(event.getOriginal())) {
            return;
        }
        Object managed = Hibernate.unproxy(event.getResult());
        EntityEntry entry = event.getSession().getPersistenceContext().getEntry(managed);
        if (entry == null || managed == Hibernate.unproxy(event.getOriginal())) {
            return;
        }
        OrmScope scope = OrmScope.current();
        if (scope.rows.remove(row(entry.getPersister(), entry), scope.step)) {
            throw new InvalidArgumentException(
                    scope.message("a merge or save of a " + entry.getEntityName() + " would"
                            + " overwrite a row that wasn't read under the lock. Load and change the"
                            + " entity under the lock, or give it a @Version"));
        }
    }

    private static Object row(EntityPersister persister, Object hasId) {
        return Arrays.asList(persister.getRootEntityName(), Reflection.call(hasId, "getId"));
    }

    /** Notes when each row was first used. A merge may use a row that the body has inserted. */
    @SuppressWarnings("serial")
    private static final class Recorder implements PostLoadEventListener, PostInsertEventListener {
        @Override
        public void onPostLoad(PostLoadEvent event) {
            record(event.getPersister(), event, true);
        }

        @Override
        public void onPostInsert(PostInsertEvent event) {
            record(event.getPersister(), event, false);
        }

        private static void record(EntityPersister persister, Object event, boolean isLoad) {
            for (OrmScope scope = OrmScope.current(); scope != null; scope = scope.outer) {
                if (!persister.isVersioned() && scope.rows.size() < MAX_ROWS) {
                    scope.rows.putIfAbsent(row(persister, event), isLoad ? scope.step : -1);
                }
            }
        }

        @Override
        public boolean requiresPostCommitHandling(EntityPersister persister) {
            return false;
        }

        @Override
        @SuppressWarnings("deprecation") // Hibernate 5.6 requires this method.
        public boolean requiresPostCommitHanding(EntityPersister persister) {
            return false;
        }
    }
}
