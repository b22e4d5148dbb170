package dev.fencelock.spring;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import org.hibernate.boot.spi.SessionFactoryOptions;
import org.hibernate.cache.internal.DisabledCaching;
import org.hibernate.cache.internal.EnabledCaching;
import org.hibernate.cache.internal.NoCachingRegionFactory;
import org.hibernate.cache.spi.CacheImplementor;
import org.hibernate.cache.spi.QueryResultsCache;
import org.hibernate.cache.spi.RegionFactory;
import org.hibernate.cache.spi.access.CollectionDataAccess;
import org.hibernate.cache.spi.access.EntityDataAccess;
import org.hibernate.cache.spi.access.NaturalIdDataAccess;
import org.hibernate.engine.spi.SessionFactoryImplementor;
import org.hibernate.metamodel.model.domain.NavigableRole;
import org.hibernate.service.spi.ServiceRegistryImplementor;
import org.hibernate.service.spi.SessionFactoryServiceContributor;
import org.hibernate.service.spi.SessionFactoryServiceInitiator;
import org.hibernate.service.spi.SessionFactoryServiceInitiatorContext;
import org.hibernate.service.spi.SessionFactoryServiceRegistryBuilder;
import org.springframework.aop.support.AopUtils;
import org.springframework.util.ClassUtils;

/**
 * Makes each read of Hibernate's second-level caches miss while the thread is under a lock. Writes
 * still reach the caches. Hibernate loads this class as a service; it isn't for your code.
 *
 * <p>A session's cache mode wouldn't do, because query hints override it and natural ids ignore it.
 *
 * @hidden
 */
public final class HibernateCaches implements SessionFactoryServiceContributor {
    /** Creates the service. */
    public HibernateCaches() {}

    @Override
    public void contribute(SessionFactoryServiceRegistryBuilder builder) {
        builder.addInitiator(new Initiator());
    }

    /** Returns true if this is a factory of Hibernate whose caches never answer under a lock. */
    static boolean covers(Object factory) {
        if (!(factory instanceof SessionFactoryImplementor)) {
            return false;
        }
        Object caching = ((SessionFactoryImplementor) factory).getCache();
        return caching instanceof Caching || caching instanceof DisabledCaching;
    }

    private static final class Initiator implements SessionFactoryServiceInitiator<CacheImplementor> {
        @Override
        public Class<CacheImplementor> getServiceInitiated() {
            return CacheImplementor.class;
        }

        @Override
        public CacheImplementor initiateService(SessionFactoryServiceInitiatorContext context) {
            return initiateService(context.getSessionFactory(), null, context.getServiceRegistry());
        }

        @Override
        @SuppressWarnings("deprecation") // Hibernate 5.6 requires this method.
        public CacheImplementor initiateService(
                SessionFactoryImplementor factory,
                SessionFactoryOptions options,
                ServiceRegistryImplementor services) {
            return services.getService(RegionFactory.class) instanceof NoCachingRegionFactory
                    ? new DisabledCaching(factory)
                    : new Caching(factory);
        }
    }

    @SuppressWarnings({"deprecation", "serial"})
    private static final class Caching extends EnabledCaching {
        Caching(SessionFactoryImplementor factory) {
            super(factory);
        }

        @Override
        public EntityDataAccess getEntityRegionAccess(NavigableRole entity) {
            return missUnderLock(super.getEntityRegionAccess(entity));
        }

        @Override
        public NaturalIdDataAccess getNaturalIdCacheRegionAccessStrategy(NavigableRole entity) {
            return missUnderLock(super.getNaturalIdCacheRegionAccessStrategy(entity));
        }

        @Override
        public CollectionDataAccess getCollectionRegionAccess(NavigableRole collection) {
            return missUnderLock(super.getCollectionRegionAccess(collection));
        }

        /** Hibernate calls this for each query, and the methods above once at the start. */
        @Override
        public QueryResultsCache getQueryResultsCache(String region) {
            QueryResultsCache cache = super.getQueryResultsCache(region);
            return OrmScope.isUnderLock() ? missUnderLock(cache) : cache;
        }

        @SuppressWarnings("unchecked")
        private static <T> T missUnderLock(T cache) {
            if (cache == null) {
                return null;
            }
            InvocationHandler handler =
                    (self, method, arguments) ->
                            method.getName().equals("get") && OrmScope.isUnderLock()
                                    ? null
                                    : AopUtils.invokeJoinpointUsingReflection(cache, method, arguments);
            Class<?>[] interfaces = ClassUtils.getAllInterfaces(cache);
            return (T) Proxy.newProxyInstance(cache.getClass().getClassLoader(), interfaces, handler);
        }
    }
}
