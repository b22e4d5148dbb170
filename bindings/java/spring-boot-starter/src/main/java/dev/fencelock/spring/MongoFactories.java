package dev.fencelock.spring;

import com.mongodb.client.MongoClient;
import com.mongodb.client.MongoDatabase;
import dev.fencelock.Fence;
import dev.fencelock.UnsupportedException;
import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.lang.reflect.Proxy;
import java.sql.SQLException;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.WeakHashMap;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.data.mongodb.MongoDatabaseFactory;
import org.springframework.data.mongodb.MongoTransactionManager;
import org.springframework.data.mongodb.core.MongoDatabaseFactorySupport;
import org.springframework.data.mongodb.core.MongoTemplate;
import org.springframework.data.mongodb.core.SimpleMongoClientDatabaseFactory;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ReflectionUtils;

/**
 * Finds the clients and sessions of Spring Data MongoDB. A client often isn't a bean: {@code
 * AbstractMongoClientConfiguration}, for example, hides it in the factory.
 */
final class MongoFactories {
    /** The factories whose client is settled. The first bean that leads to a factory decides. */
    private static final Set<Object> SEEN = newWeakSet();

    /** The clients and factories that {@code fencelock.unfenced} exempts. */
    private static final Set<Object> UNFENCED = newWeakSet();

    private MongoFactories() {}

    private static Set<Object> newWeakSet() {
        return Collections.synchronizedSet(Collections.newSetFromMap(new WeakHashMap<>()));
    }

    static void leaveUnfenced(Object client) {
        UNFENCED.add(client);
    }

    /** Wraps the client of a factory, a template or a manager. Returns the bean to use. */
    static Object cover(Object bean, String name, boolean isUnfenced) {
        if (bean instanceof MongoTemplate) {
            replaceClient(((MongoTemplate) bean).getMongoDatabaseFactory(), name, isUnfenced);
        } else if (bean instanceof MongoTransactionManager) {
            replaceClient(((MongoTransactionManager) bean).getResourceFactory(), name, isUnfenced);
        } else if (bean instanceof MongoDatabaseFactory) {
            replaceClient(bean, name, isUnfenced);
            if (mayRoute(bean) && !UNFENCED.contains(bean)) {
                return proxy(bean, name);
            }
        }
        return bean;
    }

    /** Returns true if the factory may choose its client or database for each call. */
    private static boolean mayRoute(Object factory) {
        return factory.getClass() != SimpleMongoClientDatabaseFactory.class;
    }

    private static void replaceClient(Object factory, String name, boolean isUnfenced) {
        if (!SEEN.add(factory)) {
            return;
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
        boolean isFinal = Modifier.isFinal(factory.getClass().getModifiers());
        if (isFinal && !Proxy.isProxyClass(factory.getClass())) {
            // A proxy without the class would break code that injects the class.
            return factory;
        }
        ProxyFactory proxies = new ProxyFactory(factory);
        proxies.setProxyTargetClass(!isFinal);
        proxies.addAdvice((MethodInterceptor) call -> rejectOtherClients(call, name));
        return proxies.getProxy();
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
                Object holder = bound.getValue();
                Method getter = ReflectionUtils.findMethod(holder.getClass(), "getRequiredSession");
                ReflectionUtils.makeAccessible(getter);
                Object session = ReflectionUtils.invokeMethod(getter, holder);
                sessions.put((MongoDatabaseFactory) bound.getKey(), session);
            }
        }
        return sessions;
    }
}
