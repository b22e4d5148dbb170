package dev.fencelock.spring;

import dev.fencelock.UnsupportedException;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Stream;
import org.springframework.beans.factory.FactoryBean;
import org.springframework.orm.jpa.EntityManagerFactoryInfo;

/** Sees the application's ORMs, so that none of their shared caches answers under a lock. */
final class OrmBeans {
    /** The JPA factories by name, until they have passed the check. */
    private final Map<String, Object> unchecked = new ConcurrentHashMap<>();

    void add(String name, Object bean) {
        if (Libraries.HAS_MYBATIS) {
            MyBatisSessions.install(bean);
        }
        if (Libraries.HAS_JPA && bean instanceof EntityManagerFactoryInfo && !(bean instanceof FactoryBean)) {
            unchecked.put(name, bean);
        }
    }

    /** Fails if a JPA provider may have a shared cache that fencelock can't bypass. */
    void check(String lock) {
        for (Map.Entry<String, Object> bean : unchecked.entrySet()) {
            Object factory = Reflection.call(bean.getValue(), "getNativeEntityManagerFactory");
            if (!(Libraries.HAS_HIBERNATE && HibernateCaches.covers(factory)) && !isCacheOff(factory)) {
                throw new UnsupportedException(
                        "lock \"" + lock + "\": fencelock can't bypass the shared cache of the bean "
                                + bean.getKey() + ", which may hold old values. Set its JPA property"
                                + " jakarta.persistence.sharedCache.mode to NONE"
                                + " (javax.* on Spring Boot 2)");
            }
            unchecked.remove(bean.getKey());
        }
    }

    private static boolean isCacheOff(Object factory) {
        Map<?, ?> properties = (Map<?, ?>) Reflection.call(factory, "getProperties");
        return Stream.of("jakarta", "javax")
                .map(prefix -> properties.get(prefix + ".persistence.sharedCache.mode"))
                .anyMatch(mode -> String.valueOf(mode).equals("NONE"));
    }
}
