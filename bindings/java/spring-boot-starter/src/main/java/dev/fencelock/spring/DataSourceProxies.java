package dev.fencelock.spring;

import dev.fencelock.Fence;
import dev.fencelock.FencedConnection;
import dev.fencelock.UnfencedException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CopyOnWriteArrayList;
import javax.sql.DataSource;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.aop.support.StaticMethodMatcherPointcutAdvisor;
import org.springframework.beans.factory.config.BeanFactoryPostProcessor;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.core.Ordered;
import org.springframework.core.PriorityOrdered;
import org.springframework.core.env.Environment;
import org.springframework.jdbc.datasource.ConnectionProxy;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;
import org.springframework.util.ClassUtils;

/**
 * Proxies each {@link DataSource} bean, so that it lends {@link FencedConnection}s.
 *
 * <p>The factory gets this post-processor before it creates any other. So it also sees the beans
 * that other post-processors and advisors create early.
 */
final class DataSourceProxies implements BeanFactoryPostProcessor, PriorityOrdered {
    private static final boolean HAS_SPRING_JDBC =
            ClassUtils.isPresent(
                    "org.springframework.jdbc.datasource.ConnectionProxy",
                    DataSourceProxies.class.getClassLoader());

    /** The names in {@code fencelock.unfenced}. */
    private final Set<String> unfencedNames;

    private final List<DataSource> unfenced = new CopyOnWriteArrayList<>();

    DataSourceProxies(Environment environment) {
        unfencedNames =
                Binder.get(environment)
                        .bind("fencelock.unfenced", Bindable.setOf(String.class))
                        .orElse(Collections.emptySet());
    }

    @Override
    public int getOrder() {
        return Ordered.HIGHEST_PRECEDENCE;
    }

    @Override
    public void postProcessBeanFactory(ConfigurableListableBeanFactory factory) {
        factory.addBeanPostProcessor(
                new BeanPostProcessor() {
                    @Override
                    public Object postProcessAfterInitialization(Object bean, String name) {
                        if (bean instanceof DataSource && unfencedNames.contains(name)) {
                            unfenced.add((DataSource) bean);
                            return bean;
                        }
                        return bean instanceof DataSource ? proxy((DataSource) bean) : bean;
                    }
                });
    }

    /** Returns true if the source lends fenced connections, or is listed as needing none. */
    boolean isCovered(DataSource source) throws SQLException {
        return unfenced.contains(source) || source.isWrapperFor(FencedConnection.class);
    }

    private static DataSource proxy(DataSource source) {
        if (HAS_SPRING_JDBC && source instanceof TransactionAwareDataSourceProxy) {
            // A transaction manager takes the target out of this class, and uses it directly.
            TransactionAwareDataSourceProxy aware = (TransactionAwareDataSourceProxy) source;
            if (!(aware.getTargetDataSource() instanceof Proxied)) {
                aware.setTargetDataSource(proxy(aware.getTargetDataSource()));
            }
            return source;
        } else if (source instanceof Proxied) {
            return source;
        }
        ProxyFactory factory = new ProxyFactory(source);
        factory.addInterface(Proxied.class);
        // The bean keeps its class, because applications inject a HikariDataSource, for example.
        factory.setProxyTargetClass(!Modifier.isFinal(source.getClass().getModifiers()));
        factory.addAdvisor(new ByResultType(true, DataSourceProxies::wrap));
        factory.addAdvisor(new ByResultType(false, DataSourceProxies::rejectUnderLock));
        factory.addAdvice((MethodInterceptor) DataSourceProxies::identify);
        return (DataSource) factory.getProxy();
    }

    private static Object wrap(MethodInvocation call) throws Throwable {
        Connection connection = (Connection) call.proceed();
        return connection == null
                ? null
                : FencedConnection.wrap(connection, HAS_SPRING_JDBC && connection instanceof ConnectionProxy);
    }

    private static Object rejectUnderLock(MethodInvocation call) throws Throwable {
        List<Fence> fences = Fence.ofThisThread();
        if (!fences.isEmpty()) {
            throw new UnfencedException(
                    "lock \"" + fences.get(0).lock().name() + "\": " + call.getMethod() + " lends a"
                            + " connection without a fence. Call getConnection() of javax.sql.DataSource");
        }
        return call.proceed();
    }

    private static Object identify(MethodInvocation call) throws Throwable {
        boolean asksForFence =
                call.getMethod().getName().equals("isWrapperFor")
                        && call.getArguments()[0] == FencedConnection.class;
        return asksForFence ? true : call.proceed();
    }

    /** Marks the proxies. It's public, because their classes can be in any package. */
    public interface Proxied {}

    /** Selects the methods that return a {@link Connection}, or those that return a subtype. */
    private static final class ByResultType extends StaticMethodMatcherPointcutAdvisor {
        private static final long serialVersionUID = 1L;

        private final boolean isExact;

        ByResultType(boolean isExact, MethodInterceptor advice) {
            super(advice);
            this.isExact = isExact;
        }

        @Override
        public boolean matches(Method method, Class<?> type) {
            Class<?> result = method.getReturnType();
            return Connection.class.isAssignableFrom(result) && isExact == (result == Connection.class);
        }
    }
}
