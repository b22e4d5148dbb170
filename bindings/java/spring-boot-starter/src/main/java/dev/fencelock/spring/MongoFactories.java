package dev.fencelock.spring;

import com.mongodb.client.MongoClient;
import com.mongodb.client.MongoDatabase;
import dev.fencelock.Fence;
import dev.fencelock.UnsupportedException;
import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.lang.reflect.Proxy;
import java.sql.SQLException;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.aop.scope.ScopedObject;
import org.springframework.data.mongodb.MongoDatabaseFactory;
import org.springframework.data.mongodb.core.MongoDatabaseFactorySupport;
import org.springframework.data.mongodb.core.MongoTemplate;
import org.springframework.data.mongodb.core.SimpleMongoClientDatabaseFactory;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/**
 * Finds the clients and sessions of Spring Data MongoDB. A client often isn't a bean: {@code
 * AbstractMongoClientConfiguration}, for example, hides it in the factory.
 */
final class MongoFactories {
    /** The factories whose client is settled. The first bean that leads to a factory decides. */
    private static final Set<Object> SEEN = DatabaseBeans.newWeakSet();

    /** The clients and factories that {@code fencelock.unfenced} exempts. */
    private static final Set<Object> UNFENCED = DatabaseBeans.newWeakSet();

    /** The proxies of routing factories. */
    private static final Set<Object> PROXIES = DatabaseBeans.newWeakSet();

    private MongoFactories() {}

    static void leaveUnfenced(Object client) {
        UNFENCED.add(client);
    }

    /** Wraps the client of a factory or a template. Returns the bean to use. */
    static Object cover(Object bean, String name, boolean isUnfenced) {
        if (bean instanceof MongoTemplate) {
            replaceClient(factoryOf(bean), name, isUnfenced);
        } else if (bean instanceof MongoDatabaseFactory) {
            replaceClient(bean, name, isUnfenced);
            if (needsProxy(bean) && canBeProxied(bean.getClass())) {
                return proxy(bean, name);
            }
        }
        return bean;
    }

    static String problemOf(Object bean) {
        Object factory = bean instanceof MongoTemplate ? factoryOf(bean) : bean;
        if (!(factory instanceof MongoDatabaseFactory)) {
            return null;
        } else if (bean != factory && (overrides(bean, "doGetDatabase") || overrides(bean, "getDb"))) {
            return "chooses its own database, where the fence can't follow. Choose the database in a"
                    + " MongoDatabaseFactory bean";
        }
        return needsProxy(factory)
                ? "may hide a MongoClient from the fence. Create the MongoDatabaseFactory in a @Bean method,"
                        + " from a class without final methods"
                : null;
    }

    private static boolean overrides(Object template, String method) {
        Class<?> type = ClassUtils.getUserClass(template);
        return ReflectionUtils.findMethod(type, method).getDeclaringClass() != MongoTemplate.class;
    }

    /** Reads the field, because a subclass's getter may need a route. Returns null for a mock. */
    private static Object factoryOf(Object template) {
        return Reflection.field(template, "mongoDbFactory");
    }

    private static boolean needsProxy(Object factory) {
        // A later post-processor may have wrapped the bean.
        Object target = AopProxyUtils.getSingletonTarget(factory);
        return mayRoute(factory)
                && !(factory instanceof ScopedObject)
                && !PROXIES.contains(factory)
                && !UNFENCED.contains(factory)
                && (target == null || needsProxy(target));
    }

    /** Returns true if a proxy can take the bean's place, also where the application injects its class. */
    private static boolean canBeProxied(Class<?> type) {
        if (Proxy.isProxyClass(type)) {
            return true;
        }
        return !Modifier.isFinal(type.getModifiers())
                && Reflection.finalMethods(ClassUtils.getUserClass(type)).allMatch(Modifier::isPrivate);
    }

    /** Returns true if the factory may choose its client or database for each call. */
    private static boolean mayRoute(Object factory) {
        return factory.getClass() != SimpleMongoClientDatabaseFactory.class;
    }

    private static void replaceClient(Object factory, String name, boolean isUnfenced) {
        Object target = AopProxyUtils.getSingletonTarget(factory);
        if (!SEEN.add(factory)) {
            return;
        } else if (target != null) {
            replaceClient(target, name, isUnfenced);
        }
        if (isUnfenced) {
            UNFENCED.add(factory);
        }
        if (factory instanceof MongoDatabaseFactorySupport) {
            Field field = ReflectionUtils.findField(MongoDatabaseFactorySupport.class, "mongoClient");
            ReflectionUtils.makeAccessible(field);
            Object client = ReflectionUtils.getField(field, factory);
            if (UNFENCED.contains(client)) {
                UNFENCED.add(factory);
            } else if (client instanceof MongoClient) {
                Object other = isUnfenced ? FencedMongo.unwrap(client) : FencedMongo.wrap(client, name);
                ReflectionUtils.setField(field, factory, other);
            }
        }
    }

    /** Proxies a factory of the application, which may have more clients, such as one per tenant. */
    private static Object proxy(Object factory, String name) {
        ProxyFactory proxies = new ProxyFactory(factory);
        proxies.setProxyTargetClass(!Proxy.isProxyClass(factory.getClass()));
        proxies.addAdvice((MethodInterceptor) call -> rejectOtherClients(call, name));
        Object proxy = proxies.getProxy();
        PROXIES.add(proxy);
        return proxy;
    }

    private static Object rejectOtherClients(MethodInvocation call, String name) throws Throwable {
        if (call.getMethod().getName().equals("withSession")
                && FencedMongoSession.of(call.getArguments()[0]) == null) {
            List<Fence> fences = Fence.ofThisThread();
            if (!fences.isEmpty()) {
                throw unknownClient(fences.get(0).lock().name());
            }
        }
        Object result = call.proceed();
        boolean isDatabase = call.getMethod().getReturnType() == MongoDatabase.class;
        return isDatabase && result != null ? FencedMongo.wrap(result, name) : result;
    }

    private static UnsupportedException unknownClient(String lock) {
        return new UnsupportedException(
                "lock \"" + lock + "\": the transaction uses a MongoClient that isn't a bean, so fencelock"
                        + " can't raise a fence there. Declare the client as a bean, or use"
                        + " @Locked(fence = false)");
    }

    static boolean checkTransactions(String lock) {
        Map<MongoDatabaseFactory, Object> sessions = sessions();
        sessions.forEach(
                (factory, session) -> {
                    if (FencedMongoSession.of(session) == null && !isUnfenced(factory, session)) {
                        throw unknownClient(lock);
                    }
                });
        return !sessions.isEmpty();
    }

    private static boolean isUnfenced(MongoDatabaseFactory factory, Object session) {
        Object client = ((com.mongodb.session.ClientSession) session).getOriginator();
        return UNFENCED.contains(factory) || UNFENCED.contains(client);
    }

    static void enter(Fence fence) throws SQLException {
        for (Map.Entry<MongoDatabaseFactory, Object> open : sessions().entrySet()) {
            FencedMongoSession session = FencedMongoSession.of(open.getValue());
            // The body may choose the route, so a routing factory's fence waits for the first operation.
            if (session != null && session.hasJustBegunUnder(fence) && !mayRoute(open.getKey())) {
                session.enter(fence, open.getKey().getMongoDatabase().getName());
            }
        }
    }

    /** Returns the sessions that Spring has bound to this thread. */
    private static Map<MongoDatabaseFactory, Object> sessions() {
        Map<MongoDatabaseFactory, Object> sessions = new IdentityHashMap<>();
        Map<Object, Object> resources = TransactionSynchronizationManager.getResourceMap();
        for (Map.Entry<Object, Object> bound : resources.entrySet()) {
            if (bound.getKey() instanceof MongoDatabaseFactory) {
                // The holder's class isn't public.
                Object session = Reflection.get(bound.getValue(), "getRequiredSession");
                sessions.put((MongoDatabaseFactory) bound.getKey(), session);
            }
        }
        return sessions;
    }
}
