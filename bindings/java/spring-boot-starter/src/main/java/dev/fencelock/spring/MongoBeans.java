package dev.fencelock.spring;

import static dev.fencelock.spring.Libraries.find;
import static dev.fencelock.spring.Libraries.is;

import dev.fencelock.Fence;
import java.sql.SQLException;
import java.util.Set;
import org.springframework.aop.scope.ScopedObject;

/**
 * Puts a {@link FencedMongo} around each MongoDB client that a bean leads to, and finds the beans
 * where that isn't possible.
 *
 * <p>This class is the only entry to the code that fences MongoDB, and it loads without the driver.
 */
final class MongoBeans {
    // Each of these is null if the application lacks the library.
    private static final Class<?> FACTORY = find("org.springframework.data.mongodb.MongoDatabaseFactory");
    private static final Class<?> LEGACY_CLIENT = find("com.mongodb.MongoClient");
    private static final Class<?> REACTIVE_CLIENT = find("com.mongodb.reactivestreams.client.MongoClient");
    private static final Class<?> REACTIVE_FACTORY =
            find("org.springframework.data.mongodb.ReactiveMongoDatabaseFactory");
    private static final Class<?> REACTIVE_TEMPLATE =
            find("org.springframework.data.mongodb.core.ReactiveMongoOperations");

    /** The reactive beans so far. A bean that uses one of them needs no report of its own. */
    private static final Set<Object> REACTIVE_BEANS = DatabaseBeans.newWeakSet();

    private MongoBeans() {}

    /** Wraps the bean, or the client inside it. Returns the bean to use. */
    static Object cover(Object bean, String name, boolean isUnfenced) {
        if (!Libraries.HAS_MONGODB || bean instanceof ScopedObject) {
            return bean;
        } else if (!FencedMongo.isDriverObject(bean)) {
            return Libraries.HAS_SPRING_MONGODB ? MongoFactories.cover(bean, name, isUnfenced) : bean;
        } else if (!isUnfenced) {
            return FencedMongo.wrapBean(bean, name);
        } else if (Libraries.HAS_SPRING_MONGODB) {
            MongoFactories.leaveUnfenced(bean);
        }
        return bean;
    }

    /** Returns the reason why the fence can't follow a bean's work, with the cure, or else null. */
    static String problemOf(Object bean) {
        if (is(REACTIVE_CLIENT, bean) || is(REACTIVE_FACTORY, bean) || is(REACTIVE_TEMPLATE, bean)) {
            REACTIVE_BEANS.add(bean);
            return usesReactiveBean(bean)
                    ? null
                    : "is reactive, so the fence can't follow its work. Use MongoTemplate under a lock";
        } else if (is(LEGACY_CLIENT, bean)) {
            return "is a client of MongoDB's legacy driver. Use com.mongodb.client.MongoClient";
        } else if (Libraries.HAS_MONGODB && FencedMongo.isDriverObject(bean) && MongoProxy.handlerOf(bean) == null) {
            return "has no proxy that raises the fence. Create it in a @Bean method";
        }
        return Libraries.HAS_SPRING_MONGODB ? MongoFactories.problemOf(bean) : null;
    }

    /** Follows a reactive template to its factory, and a factory to its client. */
    private static boolean usesReactiveBean(Object user) {
        String field = is(REACTIVE_TEMPLATE, user) ? "mongoDatabaseFactory" : "mongo";
        Object used = Reflection.hasField(user, field) ? Reflection.field(user, field) : null;
        return used != null && (REACTIVE_BEANS.contains(used) || usesReactiveBean(used));
    }

    /**
     * Returns true if Spring has a MongoDB transaction open on this thread.
     *
     * @throws dev.fencelock.UnsupportedException if such a transaction can't be fenced
     */
    static boolean checkTransactions(String lock) {
        return Libraries.HAS_SPRING_MONGODB && MongoFactories.checkTransactions(lock);
    }

    static boolean isFactory(Object object) {
        return FACTORY != null && FACTORY.isInstance(object);
    }

    /** Does the same as {@link Fence#enter}, for Spring's MongoDB transactions. */
    static void enter(Fence fence) throws SQLException {
        if (Libraries.HAS_SPRING_MONGODB) {
            MongoFactories.enter(fence);
        }
    }

    /** Does the same as {@link Fence#isInOpenTransaction}, for MongoDB. */
    static boolean isInOpenTransaction(Fence fence) {
        return Libraries.HAS_MONGODB && FencedMongoSession.isInOpenTransaction(fence);
    }
}
