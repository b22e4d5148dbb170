package dev.fencelock.spring;

import dev.fencelock.FencedConnection;
import java.lang.reflect.Method;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.concurrent.ConcurrentHashMap;
import javax.sql.DataSource;
import org.springframework.aop.scope.ScopedObject;
import org.springframework.aop.scope.ScopedProxyUtils;
import org.springframework.beans.factory.config.BeanFactoryPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.config.SmartInstantiationAwareBeanPostProcessor;
import org.springframework.beans.factory.support.RootBeanDefinition;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.source.InvalidConfigurationPropertyValueException;
import org.springframework.boot.jdbc.metadata.DataSourcePoolMetadataProvider;
import org.springframework.core.Ordered;
import org.springframework.core.PriorityOrdered;
import org.springframework.core.env.Environment;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.datasource.SimpleConnectionHandle;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;

/**
 * Gives each {@link DataSource} bean a {@link DataSourceProxy}, and knows which data sources lend
 * fenced connections. It passes the other beans to {@link MongoBeans} and {@link OrmBeans}.
 *
 * <p>The factory gets this post-processor before it creates any other. So it also sees the beans
 * that other post-processors and advisors create early.
 */
final class DatabaseBeans implements BeanFactoryPostProcessor, PriorityOrdered {
    /** The beans that reach a database past the proxies. */
    final HiddenDatabases hidden = new HiddenDatabases(this);

    final OrmBeans orms = new OrmBeans();

    /** The names in {@code fencelock.unfenced}, and their aliases. */
    private final Set<String> unfencedNames = ConcurrentHashMap.newKeySet();

    /** The data sources of the beans with those names. */
    private final Set<DataSource> unfenced = newWeakSet();

    /** The targets of the proxies. */
    private final Set<DataSource> targets = newWeakSet();

    private ConfigurableListableBeanFactory beans;

    DatabaseBeans(Environment environment) {
        Binder.get(environment)
                .bind("fencelock.unfenced", Bindable.setOf(String.class))
                .ifBound(unfencedNames::addAll);
    }

    static <T> Set<T> newWeakSet() {
        return Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));
    }

    @Override
    public int getOrder() {
        return Ordered.HIGHEST_PRECEDENCE;
    }

    @Override
    public void postProcessBeanFactory(ConfigurableListableBeanFactory factory) {
        beans = factory;
        for (String name : unfencedNames.toArray(new String[0])) {
            if (!factory.containsBean(name)) {
                throw new InvalidConfigurationPropertyValueException(
                        "fencelock.unfenced", name, "No bean has this name. Correct it, or remove it");
            }
            Collections.addAll(unfencedNames, factory.getAliases(name));
        }
        factory.addBeanPostProcessor(new Processor());
    }

    ConfigurableListableBeanFactory beans() {
        return beans;
    }

    /** Returns true if {@code fencelock.unfenced} has this bean, under any of its names. */
    boolean isListed(String name) {
        boolean isScoped = ScopedProxyUtils.isScopedTarget(name);
        return unfencedNames.contains(isScoped ? ScopedProxyUtils.getOriginalBeanName(name) : name);
    }

    void leaveUnfenced(DataSource source) {
        unfenced.add(source);
    }

    private boolean isUnfenced(DataSource source) {
        // A later post-processor may have wrapped the bean.
        return unfenced.contains(source)
                || unfencedNames.stream().anyMatch(name -> beans.getSingleton(name) == source);
    }

    /** Returns true if the source lends fenced connections, or is listed as needing none. */
    boolean isCovered(DataSource source) {
        // The target of a scoped proxy is a bean, which has its own check.
        if (DataSourceProxy.targetOf(source) != source || source instanceof ScopedObject || isUnfenced(source)) {
            return true;
        }
        try {
            if (Libraries.HAS_SPRING_JDBC && source instanceof DelegatingDataSource) {
                return isCovered(((DelegatingDataSource) source).getTargetDataSource());
            } else if (Libraries.HAS_SPRING_JDBC && source instanceof AbstractRoutingDataSource) {
                return areRoutesCovered((AbstractRoutingDataSource) source);
            }
            return source.isWrapperFor(FencedConnection.class);
        } catch (SQLException | RuntimeException unknown) {
            return false;
        }
    }

    private boolean areRoutesCovered(AbstractRoutingDataSource routing) {
        List<DataSource> routes = new ArrayList<>(routing.getResolvedDataSources().values());
        if (routing.getResolvedDefaultDataSource() != null) {
            routes.add(routing.getResolvedDefaultDataSource());
        }
        // Without routes, a subclass finds its targets in another way.
        return !routes.isEmpty() && routes.stream().allMatch(this::isCovered);
    }

    /** Does the same as {@link #isCovered} for the key and the value of a transaction's resource. */
    boolean coversTransaction(DataSource key, Object holder) throws SQLException {
        if (!targets.contains(key)) {
            return isCovered(key);
        }
        // A proxy and its target have the same key, so only the connection tells them apart. The
        // handle of an ORM would fetch its connection, but the ORM's factory has its own check.
        return !(holder instanceof ConnectionHolder)
                || !(((ConnectionHolder) holder).getConnectionHandle() instanceof SimpleConnectionHandle)
                || ((ConnectionHolder) holder).getConnection().isWrapperFor(FencedConnection.class)
                || isCovered(key);
    }

    private DataSource cover(DataSource source, String name) {
        if (isListed(name) || source instanceof ScopedObject || DataSourceProxy.targetOf(source) != source) {
            return source;
        } else if (Libraries.HAS_SPRING_JDBC && source instanceof TransactionAwareDataSourceProxy) {
            // A transaction manager takes the target out of this class, and uses it directly.
            TransactionAwareDataSourceProxy aware = (TransactionAwareDataSourceProxy) source;
            if (!isCovered(aware.getTargetDataSource())) {
                aware.setTargetDataSource(proxy(aware.getTargetDataSource(), false));
            }
            return source;
        }
        return proxy(source, isDeclaredByClass(name));
    }

    /** Returns a proxy, or the source itself if the proxy couldn't be injected in its place. */
    private DataSource proxy(DataSource source, boolean needsClass) {
        // The bean keeps its class, because applications inject a HikariDataSource, for example.
        DataSource proxy = DataSourceProxy.withClassOf(source);
        if (proxy == null && needsClass) {
            return source;
        }
        targets.add(source);
        return proxy == null ? DataSourceProxy.withInterfacesOf(source) : proxy;
    }

    private boolean isDeclaredByClass(String name) {
        if (!beans.containsBeanDefinition(name) || beans.isFactoryBean(name)) {
            return false;
        }
        Method factory = ((RootBeanDefinition) beans.getMergedBeanDefinition(name)).getResolvedFactoryMethod();
        return factory == null || !factory.getReturnType().isInterface();
    }

    /** Isn't a bean, or Spring would count it twice and warn that no bean is fully processed. */
    private final class Processor implements SmartInstantiationAwareBeanPostProcessor {
        /** The data sources that a circular reference has needed before their initialization. */
        private final Map<String, Object> early = new ConcurrentHashMap<>();

        @Override
        public Object getEarlyBeanReference(Object bean, String name) {
            if (!(bean instanceof DataSource)) {
                return bean;
            }
            early.put(name, bean);
            return inspect(cover((DataSource) bean, name), name);
        }

        @Override
        public Object postProcessAfterInitialization(Object bean, String name) {
            if (bean instanceof DataSource) {
                // Spring itself replaces the bean with its early reference.
                return early.remove(name) == bean ? bean : inspect(cover((DataSource) bean, name), name);
            }
            Object covered = MongoBeans.cover(bean, name, isListed(name));
            return inspect(Libraries.HAS_POOL_METADATA ? PoolMetadata.ofTargets(covered) : covered, name);
        }

        private Object inspect(Object bean, String name) {
            hidden.add(name, bean);
            orms.add(name, bean);
            return bean;
        }
    }

    /** Shows Spring Boot the pools themselves, because its metrics read Hikari's private fields. */
    private static final class PoolMetadata {
        static Object ofTargets(Object bean) {
            if (!(bean instanceof DataSourcePoolMetadataProvider) || !bean.getClass().isSynthetic()) {
                return bean;
            }
            DataSourcePoolMetadataProvider provider = (DataSourcePoolMetadataProvider) bean;
            return (DataSourcePoolMetadataProvider)
                    source -> provider.getDataSourcePoolMetadata(DataSourceProxy.targetOf(source));
        }
    }
}
