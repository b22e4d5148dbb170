package dev.fencelock.spring;

import org.springframework.util.ClassUtils;

/** Finds the optional libraries of the application. Code must ask here before it uses their classes. */
final class Libraries {
    static final boolean HAS_SPRING_JDBC = has("org.springframework.jdbc.datasource.ConnectionProxy");
    static final boolean HAS_POOL_METADATA =
            has("org.springframework.boot.jdbc.metadata.DataSourcePoolMetadataProvider");
    static final boolean HAS_JPA = has("org.springframework.orm.jpa.EntityManagerHolder");
    static final boolean HAS_HIBERNATE = has("org.hibernate.Session");
    static final boolean HAS_MYBATIS = has("org.mybatis.spring.SqlSessionHolder");
    static final boolean HAS_MONGODB = has("com.mongodb.client.MongoClient");
    static final boolean HAS_SPRING_MONGODB =
            HAS_MONGODB && has("org.springframework.data.mongodb.MongoDatabaseFactory");

    private Libraries() {}

    private static boolean has(String type) {
        return find(type) != null;
    }

    /** Returns the first of these classes that exists, or null. */
    static Class<?> find(String... types) {
        ClassLoader loader = Libraries.class.getClassLoader();
        for (String type : types) {
            if (ClassUtils.isPresent(type, loader)) {
                return ClassUtils.resolveClassName(type, loader);
            }
        }
        return null;
    }

    /** Does the same as {@code instanceof} for a result of {@link #find}. */
    static boolean is(Class<?> type, Object object) {
        return type != null && type.isInstance(object);
    }
}
