package dev.fencelock.spring;

import dev.fencelock.Fence;
import dev.fencelock.FencedConnection;
import dev.fencelock.UnfencedException;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Arrays;
import java.util.List;
import java.util.Set;
import javax.sql.DataSource;
import javax.sql.PooledConnection;
import org.springframework.aop.support.AopUtils;
import org.springframework.cglib.core.SpringNamingPolicy;
import org.springframework.cglib.proxy.Callback;
import org.springframework.cglib.proxy.CallbackFilter;
import org.springframework.cglib.proxy.Enhancer;
import org.springframework.cglib.proxy.Factory;
import org.springframework.cglib.proxy.MethodInterceptor;
import org.springframework.cglib.proxy.MethodProxy;
import org.springframework.core.InfrastructureProxy;
import org.springframework.jdbc.datasource.ConnectionProxy;
import org.springframework.objenesis.SpringObjenesis;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/**
 * Passes each call on to a data source, and wraps its connections in {@link FencedConnection}s.
 *
 * <p>The proxy is an {@link InfrastructureProxy}. So code that still has the target shares its
 * transactions with code that has the proxy.
 */
final class DataSourceProxy implements InvocationHandler, MethodInterceptor {
    /** Gives the only method that the superclass lacks a callback of its own. */
    private static final CallbackFilter CALLBACK_INDEX = method -> asksForTarget(method) ? 1 : 0;

    /**
     * The callbacks of an instance without a target, which then works like its superclass. {@code
     * DataSourceBuilder.derivedFrom} creates such instances, and Spring AOP's classes fail there.
     */
    private static final Callback[] WITHOUT_TARGET = {
        null, (MethodInterceptor) (self, method, arguments, original) -> self
    };

    private final DataSource target;

    private DataSourceProxy(DataSource target) {
        this.target = target;
    }

    /** Returns a proxy that extends the target's class, or null if that class doesn't allow one. */
    static DataSource withClassOf(DataSource target) {
        Class<?> type = ClassUtils.getUserClass(target);
        if (Modifier.isFinal(type.getModifiers()) || Reflection.finalMethods(type).anyMatch(Modifier::isPublic)) {
            return null;
        }
        Enhancer enhancer = new Enhancer();
        enhancer.setSuperclass(type);
        enhancer.setClassLoader(type.getClassLoader());
        enhancer.setInterfaces(interfacesOf(target));
        enhancer.setNamingPolicy(SpringNamingPolicy.INSTANCE);
        enhancer.setCallbackFilter(CALLBACK_INDEX);
        enhancer.setCallbackTypes(new Class<?>[] {MethodInterceptor.class, MethodInterceptor.class});
        try {
            Class<?> subclass = enhancer.createClass();
            Enhancer.registerStaticCallbacks(subclass, WITHOUT_TARGET);
            Factory proxy = (Factory) new SpringObjenesis().newInstance(subclass);
            // The first read installs the static callbacks, so it must come before the write.
            proxy.getCallback(0);
            DataSourceProxy handler = new DataSourceProxy(target);
            proxy.setCallbacks(new Callback[] {handler, handler});
            return (DataSource) proxy;
        } catch (RuntimeException | LinkageError notExtensible) {
            // For example, its constructors are private, its jar is signed, or a container has loaded it.
            return null;
        }
    }

    /** Returns a proxy that only has the target's interfaces. */
    static DataSource withInterfacesOf(DataSource target) {
        ClassLoader loader = ClassUtils.getDefaultClassLoader();
        Class<?>[] visible =
                Arrays.stream(interfacesOf(target))
                        .filter(type -> ClassUtils.isVisible(type, loader))
                        .toArray(Class<?>[]::new);
        return (DataSource) Proxy.newProxyInstance(loader, visible, new DataSourceProxy(target));
    }

    private static Class<?>[] interfacesOf(DataSource target) {
        Set<Class<?>> types = ClassUtils.getAllInterfacesAsSet(target);
        types.removeIf(type -> type == Factory.class || !Modifier.isPublic(type.getModifiers()));
        types.add(DataSource.class);
        types.add(InfrastructureProxy.class);
        return ClassUtils.toClassArray(types);
    }

    /** Returns the target of a proxy, and any other data source itself. */
    static DataSource targetOf(DataSource source) {
        Object handler = source instanceof Factory ? ((Factory) source).getCallback(0) : null;
        if (Proxy.isProxyClass(source.getClass())) {
            handler = Proxy.getInvocationHandler(source);
        }
        return handler instanceof DataSourceProxy ? ((DataSourceProxy) handler).target : source;
    }

    private static boolean asksForTarget(Method method) {
        return method.getName().equals("getWrappedObject") && method.getParameterCount() == 0;
    }

    @Override
    public Object intercept(Object self, Method method, Object[] arguments, MethodProxy original)
            throws Throwable {
        return method.getName().equals("finalize") ? null : invoke(self, method, arguments);
    }

    @Override
    public Object invoke(Object self, Method method, Object[] arguments) throws Throwable {
        Class<?> type = method.getReturnType();
        if (ReflectionUtils.isEqualsMethod(method)) {
            return self == arguments[0];
        } else if (asksForTarget(method) && !(target instanceof InfrastructureProxy)) {
            return target;
        } else if (method.getName().equals("isWrapperFor") && arguments[0] == FencedConnection.class) {
            return true;
        } else if (lendsWithoutWrapper(type)) {
            rejectUnderLock(method);
        }
        Object result = AopUtils.invokeJoinpointUsingReflection(target, method, arguments);
        if (type == Connection.class && result != null) {
            Connection connection = (Connection) result;
            return FencedConnection.wrap(connection, Libraries.HAS_SPRING_JDBC && isLazy(connection));
        }
        return result == target && keepsProxy(self, method, arguments) ? self : result;
    }

    /** Returns true for a type that leads to a connection, and that a wrapper can't stand in for. */
    private static boolean lendsWithoutWrapper(Class<?> type) {
        return type != Connection.class && Connection.class.isAssignableFrom(type)
                || PooledConnection.class.isAssignableFrom(type)
                || type.getName().equals("java.sql.ConnectionBuilder");
    }

    private static void rejectUnderLock(Method method) {
        List<Fence> fences = Fence.ofThisThread();
        if (!fences.isEmpty()) {
            throw new UnfencedException(
                    "lock \"" + fences.get(0).lock().name() + "\": " + method + " lends a connection"
                            + " without a fence. Call getConnection() of javax.sql.DataSource");
        }
    }

    /** Returns true if the caller gets the proxy where the target has returned itself. */
    private static boolean keepsProxy(Object self, Method method, Object[] arguments) {
        if (!method.getName().equals("unwrap")) {
            return method.getReturnType().isInstance(self);
        }
        // Monitoring code unwraps a pool's own type to read its fields.
        Class<?> wanted = (Class<?>) arguments[0];
        return wanted.isInstance(self) && (wanted == DataSource.class || !Fence.ofThisThread().isEmpty());
    }

    /** Returns true if the connection may choose its database at its first statement. */
    private static boolean isLazy(Connection connection) {
        try {
            // A tracing wrapper can hide Spring's lazy proxy.
            return connection instanceof ConnectionProxy
                    || !Fence.ofThisThread().isEmpty() && connection.isWrapperFor(ConnectionProxy.class);
        } catch (SQLException | UnsupportedOperationException unknown) {
            return true;
        }
    }
}
