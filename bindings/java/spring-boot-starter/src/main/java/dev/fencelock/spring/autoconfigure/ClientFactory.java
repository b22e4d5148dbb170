package dev.fencelock.spring.autoconfigure;

import dev.fencelock.ClientOptions;
import dev.fencelock.Fencelock;
import dev.fencelock.Internals;
import dev.fencelock.InvalidArgumentException;
import java.util.ArrayList;
import java.util.List;
import org.apache.commons.logging.LogFactory;
import org.springframework.beans.factory.BeanFactoryUtils;
import org.springframework.beans.factory.annotation.AnnotatedBeanDefinition;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.context.ApplicationContext;
import org.springframework.core.type.MethodMetadata;
import org.springframework.util.ClassUtils;
import org.springframework.util.StringUtils;

/**
 * Creates the client from {@code fencelock.url}, or else from Spring Boot's properties for Redis or
 * MongoDB. Those only count if no bean of the application can override them.
 */
final class ClientFactory {
    private static final String REDIS = "org.springframework.data.redis.connection.";
    private static final String SET_URL =
            ". Set fencelock.url to the server that keeps the locks, such as redis://host:6379";

    /** Matches the whitespace and the invisible marks that the core ignores around a URL. */
    private static final String BLANKS =
            "[\\p{IsWhite_Space}\\x{feff}\\x{200b}\\x{200e}\\x{200f}\\x{202a}-\\x{202e}\\x{2060}-\\x{2069}]+";

    private final ApplicationContext context;

    private ClientFactory(ApplicationContext context) {
        this.context = context;
    }

    /** Returns a client whose server may start later. Fails unless that server is certain. */
    static Fencelock connect(FencelockProperties properties, ApplicationContext context) {
        String given = properties.getUrl();
        String url = given == null ? null : given.replaceAll("^" + BLANKS + "|" + BLANKS + "\\z", "");
        rejectPlaceholder("fencelock.prefix", properties.getPrefix());
        if (StringUtils.startsWithIgnoreCase(url, "memory:")) {
            return connectToMemory(url, properties.getPrefix());
        }
        rejectPlaceholder("fencelock.collection", properties.getCollection());
        if (StringUtils.hasText(url)) {
            return connect(url, properties, "fencelock.url");
        } else if (url != null) {
            // An empty URL is usually a missing secret. Other services keep their locks at the real URL.
            throw new InvalidArgumentException(
                    "the property fencelock.url or the variable FENCELOCK_URL is empty" + SET_URL);
        }
        try {
            return connect(urlOf(context), properties, "Spring Boot's properties");
        } catch (InvalidArgumentException error) {
            if (error.getMessage().matches("(?s)(option `)?(prefix|collection|replicas|restart_grace)\\b.*")) {
                // A URL wouldn't fix these properties.
                throw error;
            }
            String cause = error.getMessage()
                    .replace("sentinel_user", "spring.data.redis.sentinel.username")
                    .replace("sentinel_password", "spring.data.redis.sentinel.password");
            throw new InvalidArgumentException(
                    "fencelock can't take its server from Spring Boot's properties: " + cause + SET_URL);
        }
    }

    /** Ignores the properties of a server, so that a test only has to change the URL. */
    private static Fencelock connectToMemory(String url, String prefix) {
        FencelockProperties used = new FencelockProperties();
        used.setPrefix(prefix);
        Fencelock client = connect(url, used, "fencelock.url");
        LogFactory.getLog(ClientFactory.class)
                .warn("fencelock keeps its locks in memory, so they exclude no other process. Outside of tests,"
                        + " set fencelock.url to a server");
        return client;
    }

    private static Fencelock connect(String url, FencelockProperties properties, String origin) {
        rejectPlaceholder("the URL from " + origin, ServerUrl.withoutPasswords(url));
        ClientOptions options =
                ClientOptions.defaults().username(properties.getUsername()).password(properties.getPassword());
        if (StringUtils.hasText(properties.getReplicas())) {
            options = options.replicas(properties.getReplicas());
        }
        if (properties.getRestartGrace() != null) {
            options = options.restartGrace(properties.getRestartGrace());
        }
        if (properties.getPrefix() != null) {
            options = options.prefix(properties.getPrefix());
        }
        if (StringUtils.hasText(properties.getCollection())) {
            options = options.collection(properties.getCollection());
        }
        Fencelock client = Fencelock.connect(url, options.lazy(true));
        LogFactory.getLog(ClientFactory.class)
                .info("fencelock keeps its locks in " + Internals.location(client) + " (from " + origin + ")");
        return client;
    }

    /**
     * Fails if Spring Boot has kept a placeholder as text, which would give this instance its own locks.
     * Spring Boot's own exception isn't used, because its report shows the property's value from every source.
     */
    static void rejectPlaceholder(String setting, String value) {
        if (value != null && value.contains("${")) {
            throw new InvalidArgumentException(
                    setting + " has an unresolved placeholder ${...}. Set its property or environment variable");
        }
    }

    /** Never prefers one server to the other, because a new dependency would then move the locks. */
    static String urlOf(ApplicationContext context) {
        ClientFactory factory = new ClientFactory(context);
        List<String> redis = factory.beans(REDIS + "RedisConnectionFactory");
        List<String> mongoDb =
                factory.beans("com.mongodb.client.MongoClient", "com.mongodb.reactivestreams.client.MongoClient");
        if (redis.isEmpty() && mongoDb.isEmpty()) {
            throw new InvalidArgumentException("there is no RedisConnectionFactory bean and no MongoClient bean");
        } else if (!redis.isEmpty() && !mongoDb.isEmpty()) {
            throw new InvalidArgumentException("there are beans for both Redis and MongoDB");
        }
        return redis.isEmpty() ? factory.mongoDbUrl(mongoDb) : factory.redisUrl(redis);
    }

    private String redisUrl(List<String> factories) {
        checkAutoConfigured(factories);
        checkAutoConfigured(beans(REDIS + "RedisConfiguration", "io.lettuce.core.resource.ClientResources"));
        checkAutoConfigured(redisBeans("RedisConnectionDetails"));
        checkAutoConfigured(redisBeans("LettuceClientConfigurationBuilderCustomizer"));
        checkAutoConfigured(redisBeans("JedisClientConfigurationBuilderCustomizer"));
        ServerUrl server = properties(redisBeans("RedisProperties"));
        if (definingClass(factories.getFirst()).startsWith("org.redisson.")) {
            checkAutoConfigured(beans("org.redisson.api.RedissonClient"));
            checkAutoConfigured(beans("org.redisson.spring.starter.RedissonAutoConfigurationCustomizer"));
            properties(beans("org.redisson.spring.starter.RedissonProperties")).reject("file", "config");
            // Only some versions of Redisson read the URL.
            server.reject("url");
        }
        return server.redis(context.getBean(factories.getFirst()));
    }

    private String mongoDbUrl(List<String> clients) {
        checkAutoConfigured(clients);
        checkAutoConfigured(beans("com.mongodb.MongoClientSettings"));
        checkAutoConfigured(mongoDbBeans("MongoConnectionDetails"));
        checkAutoConfigured(mongoDbBeans("MongoClientSettingsBuilderCustomizer"));
        // An embedded server only chooses its port when the client is created.
        context.getBean(clients.getFirst());
        return properties(mongoDbBeans("MongoProperties")).mongoDb();
    }

    private ServerUrl properties(List<String> names) {
        if (names.size() != 1) {
            throw new InvalidArgumentException("its properties must be in one bean, but are in " + names);
        }
        return new ServerUrl(context.getBean(names.getFirst()));
    }

    private void checkAutoConfigured(List<String> names) {
        for (String name : names) {
            if (!definingClass(name).matches("org\\.(springframework\\.boot|redisson\\.spring\\.starter)\\..*")) {
                throw new InvalidArgumentException("the bean \"" + name + "\" can override Spring Boot's properties");
            }
        }
    }

    /** Returns the name of the class with the bean's {@code @Bean} method, or an empty text. */
    private String definingClass(String name) {
        ConfigurableListableBeanFactory beans =
                (ConfigurableListableBeanFactory) context.getAutowireCapableBeanFactory();
        Object definition = beans.containsBeanDefinition(name) ? beans.getBeanDefinition(name) : null;
        if (!(definition instanceof AnnotatedBeanDefinition annotated)) {
            return "";
        }
        MethodMetadata method = annotated.getFactoryMethodMetadata();
        return method == null ? "" : method.getDeclaringClassName();
    }

    // Spring Boot 4 has moved these types, and has renamed some of them.

    private List<String> redisBeans(String type) {
        return beans(
                "org.springframework.boot.autoconfigure.data.redis." + type,
                "org.springframework.boot.data.redis.autoconfigure." + type.replace("Redis", "DataRedis"));
    }

    private List<String> mongoDbBeans(String type) {
        return beans(
                "org.springframework.boot.autoconfigure.mongo." + type,
                "org.springframework.boot.mongodb.autoconfigure." + type);
    }

    private List<String> beans(String... types) {
        List<String> names = new ArrayList<>();
        for (String type : types) {
            if (ClassUtils.isPresent(type, context.getClassLoader())) {
                Class<?> found = ClassUtils.resolveClassName(type, context.getClassLoader());
                names.addAll(List.of(BeanFactoryUtils.beanNamesForTypeIncludingAncestors(context, found)));
            }
        }
        return names;
    }
}
