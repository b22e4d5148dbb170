package dev.fencelock.spring;

import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.Set;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.Advisor;
import org.springframework.aop.framework.Advised;
import org.springframework.aop.support.AopUtils;
import org.springframework.cglib.proxy.Enhancer;
import org.springframework.cglib.proxy.Factory;
import org.springframework.cglib.proxy.MethodInterceptor;
import org.springframework.cglib.proxy.MethodProxy;
import org.springframework.util.ClassUtils;

/**
 * Handles the calls of a proxy that has all interfaces of a driver's object.
 *
 * <p>A collection must not be a JDK proxy. Spring Data would take it for its own proxy, and run
 * its operations outside the transaction.
 */
abstract class MongoProxy implements MethodInterceptor, org.aopalliance.intercept.MethodInterceptor {
    /** The superclass of the proxies, which puts their classes into this package. */
    static class Base {}

    /** One proxy for each class of target. It creates the others without reflection. */
    private static final ClassValue<Factory> PROTOTYPES =
            new ClassValue<Factory>() {
                @Override
                protected Factory computeValue(Class<?> type) {
                    return newPrototype(type);
                }
            };

    final Object target;

    MongoProxy(Object target) {
        this.target = target;
    }

    private static Factory newPrototype(Class<?> type) {
        Set<Class<?>> interfaces =
                ClassUtils.getAllInterfacesForClassAsSet(type, Base.class.getClassLoader());
        interfaces.removeIf(each -> !Modifier.isPublic(each.getModifiers()) || each == Factory.class);
        Enhancer enhancer = new Enhancer();
        enhancer.setSuperclass(Base.class);
        enhancer.setInterfaces(ClassUtils.toClassArray(interfaces));
        enhancer.setCallback((MethodInterceptor) (proxy, method, arguments, unused) -> null);
        return (Factory) enhancer.create();
    }

    /** Returns the handler of a proxy, or null for any other object. */
    static MongoProxy handlerOf(Object object) {
        if (object instanceof Base) {
            return (MongoProxy) ((Factory) object).getCallback(0);
        } else if (object instanceof Advised) {
            for (Advisor advisor : ((Advised) object).getAdvisors()) {
                if (advisor.getAdvice() instanceof MongoProxy) {
                    return (MongoProxy) advisor.getAdvice();
                }
            }
        }
        return null;
    }

    /** Returns the target of a proxy, and any other object as it is. */
    static Object unwrap(Object object) {
        MongoProxy handler = handlerOf(object);
        return handler == null ? object : handler.target;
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
        boolean isEquals = method.getName().equals("equals");
        return isEquals ? target.equals(unwrap(arguments[0])) : passOn(method, arguments);
    }

    /** Handles a call of a bean, which is one of Spring's own proxies. */
    @Override
    public final Object invoke(MethodInvocation call) throws Throwable {
        return intercept(null, call.getMethod(), call.getArguments(), null);
    }

    /** Handles a method of an interface. */
    abstract Object handle(Method method, Object[] arguments) throws Throwable;

    final Object passOn(Method method, Object[] arguments) throws Throwable {
        return AopUtils.invokeJoinpointUsingReflection(target, method, arguments);
    }
}
