package dev.fencelock.spring;

import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import org.springframework.cglib.proxy.Enhancer;
import org.springframework.cglib.proxy.Factory;
import org.springframework.cglib.proxy.MethodInterceptor;
import org.springframework.cglib.proxy.MethodProxy;
import org.springframework.util.ClassUtils;

/**
 * Handles the calls of a proxy that has all interfaces of a driver's object.
 *
 * <p>A JDK proxy can't do this job. Spring Data takes such a collection for its own, and then runs
 * its operations outside the transaction.
 */
abstract class MongoProxy implements MethodInterceptor {
    /** The superclass of the proxies, which puts their classes into this package. */
    static class Base {}

    /** One proxy for each class of target. It creates the others without reflection. */
    private static final ClassValue<Factory> PROTOTYPES =
            new ClassValue<Factory>() {
                @Override
                protected Factory computeValue(Class<?> type) {
                    Enhancer enhancer = new Enhancer();
                    enhancer.setSuperclass(Base.class);
                    enhancer.setInterfaces(
                            ClassUtils.getAllInterfacesForClassAsSet(type, Base.class.getClassLoader()).stream()
                                    .filter(each -> Modifier.isPublic(each.getModifiers()) && each != Factory.class)
                                    .toArray(Class<?>[]::new));
                    enhancer.setCallback((MethodInterceptor) (proxy, method, arguments, unused) -> null);
                    return (Factory) enhancer.create();
                }
            };

    final Object target;

    MongoProxy(Object target) {
        this.target = target;
    }

    /** Returns the handler of a proxy, or null for any other object. */
    static MongoProxy handlerOf(Object object) {
        return object instanceof Base ? (MongoProxy) ((Factory) object).getCallback(0) : null;
    }

    /** Returns the target of a proxy, and any other object as it is. */
    static Object unwrap(Object object) {
        return object instanceof Base ? handlerOf(object).target : object;
    }

    final Object newProxy() {
        return PROTOTYPES.get(target.getClass()).newInstance(this);
    }

    @Override
    public final Object intercept(Object proxy, Method method, Object[] arguments, MethodProxy unused)
            throws Throwable {
        if (method.getDeclaringClass() != Object.class) {
            return handle(method, arguments);
        }
        return method.getName().equals("equals") ? target.equals(unwrap(arguments[0])) : passOn(method, arguments);
    }

    /** Handles a method of an interface. */
    abstract Object handle(Method method, Object[] arguments) throws Throwable;

    final Object passOn(Method method, Object[] arguments) throws Throwable {
        try {
            return method.invoke(target, arguments);
        } catch (InvocationTargetException error) {
            throw error.getCause();
        }
    }
}
