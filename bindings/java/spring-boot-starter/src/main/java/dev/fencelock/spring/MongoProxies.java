package dev.fencelock.spring;

import dev.fencelock.Fence;
import java.sql.SQLException;
import java.util.Collections;
import java.util.Set;
import org.springframework.beans.factory.config.BeanFactoryPostProcessor;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.boot.context.properties.bind.Bindable;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.core.Ordered;
import org.springframework.core.PriorityOrdered;
import org.springframework.core.env.Environment;
import org.springframework.util.ClassUtils;

/**
 * Puts a {@link FencedMongo} around each MongoDB client that a bean leads to. Like {@link
 * DataSourceProxies}, it also sees the beans that are created early.
 *
 * <p>This class is the only entry to the code for MongoDB, and loads without the driver.
 */
final class MongoProxies implements BeanFactoryPostProcessor, PriorityOrdered {
    private static final boolean HAS_DRIVER = isPresent("com.mongodb.client.MongoClient");
    private static final boolean HAS_SPRING_DATA =
            HAS_DRIVER && isPresent("org.springframework.data.mongodb.MongoDatabaseFactory");

    /** The names in {@code fencelock.unfenced}. */
    private final Set<String> unfencedNames;

    MongoProxies(Environment environment) {
        unfencedNames =
                Binder.get(environment)
                        .bind("fencelock.unfenced", Bindable.setOf(String.class))
                        .orElse(Collections.emptySet());
    }

    private static boolean isPresent(String type) {
        return ClassUtils.isPresent(type, MongoProxies.class.getClassLoader());
    }

    @Override
    public int getOrder() {
        return Ordered.HIGHEST_PRECEDENCE;
    }

    @Override
    public void postProcessBeanFactory(ConfigurableListableBeanFactory factory) {
        if (!HAS_DRIVER) {
            return;
        }
        factory.addBeanPostProcessor(
                new BeanPostProcessor() {
                    @Override
                    public Object postProcessAfterInitialization(Object bean, String name) {
                        return cover(bean, name, unfencedNames.contains(name));
                    }
                });
    }

    private static Object cover(Object bean, String name, boolean isUnfenced) {
        if (!FencedMongo.isDriverObject(bean)) {
            return HAS_SPRING_DATA ? MongoFactories.cover(bean, name, isUnfenced) : bean;
        } else if (!isUnfenced) {
            return FencedMongo.wrapBean(bean, name);
        } else if (HAS_SPRING_DATA) {
            MongoFactories.leaveUnfenced(bean);
        }
        return bean;
    }

    /**
     * Returns true if Spring has a MongoDB transaction open on this thread.
     *
     * @throws dev.fencelock.UnsupportedException if such a transaction can't be fenced
     */
    static boolean checkTransactions(String lock) {
        return HAS_SPRING_DATA && MongoFactories.checkTransactions(lock);
    }

    /** Does the same as {@link Fence#enter}, for Spring's MongoDB transactions. */
    static void enter(Fence fence) throws SQLException {
        if (HAS_SPRING_DATA) {
            MongoFactories.enter(fence);
        }
    }

    /** Does the same as {@link Fence#isInOpenTransaction}, for MongoDB. */
    static boolean isInOpenTransaction(Fence fence) {
        return HAS_DRIVER && FencedMongoSession.isInOpenTransaction(fence);
    }
}
