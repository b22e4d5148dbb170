package dev.fencelock.spring;

import dev.fencelock.Fencelock;
import dev.fencelock.InvalidArgumentException;
import dev.fencelock.UnsupportedException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.regex.Pattern;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.springframework.beans.factory.BeanFactoryUtils;
import org.springframework.beans.factory.annotation.AnnotatedBeanDefinition;
import org.springframework.beans.factory.config.BeanDefinition;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.source.InvalidConfigurationPropertyValueException;
import org.springframework.core.env.Environment;
import org.springframework.core.type.MethodMetadata;
import org.springframework.util.ClassUtils;
import org.springframework.util.StringUtils;

/**
 * Creates the client from {@code fencelock.url}, or from the application's own Redis or MongoDB bean.
 *
 * <p>It reads the bean and not Spring Boot's properties, because only the bean knows the real server.
 */
final class ClientFactory {
    private static final Log LOG = LogFactory.getLog(ClientFactory.class);

    private static final String REDIS = "org.springframework.data.redis.connection.RedisConnectionFactory";
    private static final String[] MONGODB = {
        "com.mongodb.client.MongoClient", "com.mongodb.reactivestreams.client.MongoClient"
    };

    // These match the types of the beans that can change the `SSLContext` of Spring Boot's client.
    private static final Pattern CHANGES_JEDIS =
            Pattern.compile("JedisClientConfigurationBuilderCustomizer|(Data)?RedisConnectionDetails");
    private static final Pattern CHANGES_MONGODB =
            Pattern.compile("MongoClientSettings(BuilderCustomizer)?|MongoConnectionDetails");

    private final ConfigurableListableBeanFactory beans;
    private final Environment environment;

    ClientFactory(ConfigurableListableBeanFactory beans, Environment environment) {
        this.beans = beans;
        this.environment = environment;
    }

    Fencelock create(FencelockProperties properties) {
        if (properties.getUrl() != null) {
            // An empty URL is usually a missing secret. Other services keep their locks at the real URL.
            if (!StringUtils.hasText(properties.getUrl())) {
                throw needsUrl("The property fencelock.url or the variable FENCELOCK_URL is empty");
            }
            return connect(new Backend(properties.getUrl(), null), "fencelock.url");
        }
        String name = chooseBean(properties.getServerBean());
        try {
            return connect(read(name), "the bean \"" + name + "\"");
        } catch (InvalidArgumentException error) {
            throw needsUrl("fencelock can't use the settings of the bean \"" + name + "\": " + error.getMessage());
        }
    }

    private static Fencelock connect(Backend backend, String origin) {
        Fencelock client = backend.connect();
        LOG.info("fencelock keeps its locks in " + backend + " (from " + origin + ")");
        return client;
    }

    /** Never prefers one server to another, because a new dependency would then move the locks. */
    private String chooseBean(String chosen) {
        List<String> names = namesOf(REDIS);
        names.addAll(namesOf(MONGODB));
        if (StringUtils.hasText(chosen)) {
            if (!names.contains(chosen)) {
                throw new InvalidConfigurationPropertyValueException(
                        "fencelock.server-bean", chosen, "Set it to one of the Redis or MongoDB beans " + names);
            }
            return chosen;
        }
        if (names.isEmpty()) {
            throw needsUrl("The application has no RedisConnectionFactory bean and no MongoClient bean");
        }
        if (names.size() > 1 && names.stream().map(name -> read(name).url).distinct().count() > 1) {
            throw needsUrl(
                    "The beans " + names + " use different servers. To keep the locks in one of them, set"
                            + " fencelock.server-bean to its name");
        }
        return names.get(0);
    }

    private Backend read(String name) {
        Object bean = Reflection.withoutProxies(beans.getBean(name));
        try {
            if (namesOf(REDIS).contains(name)) {
                return RedisBackend.of(bean, () -> certificates(name, CHANGES_JEDIS, "spring.data.redis"));
            }
            boolean isBoot4 = isPresent("org.springframework.boot.mongodb.autoconfigure.MongoProperties");
            String prefix = isBoot4 ? "spring.mongodb" : "spring.data.mongodb";
            // A client doesn't know its database. Services in other languages take it from the same URL.
            String database = MongoBackend.database(property(prefix + ".uri"), property(prefix + ".database"));
            return MongoBackend.of(bean, database, () -> certificates(name, CHANGES_MONGODB, prefix));
        } catch (UnusableSetting error) {
            throw needsUrl("The bean \"" + name + "\" uses " + error.getMessage() + ", which fencelock can't copy");
        } catch (UnsupportedException error) {
            throw needsUrl("fencelock can't read the bean \"" + name + "\": " + error.getMessage());
        }
    }

    /**
     * Returns the certificates of a client's {@code SSLContext}. A context can't be read, so this only
     * works if Spring Boot has made it from the properties.
     */
    private Certificates certificates(String client, Pattern changesContext, String prefix) {
        UnusableSetting.rejectIf(!isFromSpringBoot(client), "its own SSLContext");
        for (String name : beans.getBeanDefinitionNames()) {
            UnusableSetting.rejectIf(
                    hasType(name, changesContext) && !isFromSpringBoot(name),
                    "an SSLContext that may come from the bean \"" + name + "\"");
        }
        String bundle = property(prefix + ".ssl.bundle");
        if (bundle.isEmpty()) {
            return Certificates.ofJvm();
        }
        Class<?> type = ClassUtils.resolveClassName("org.springframework.boot.ssl.SslBundles", loader());
        return Certificates.ofBundle(Reflection.call(beans.getBean(type), "getBundle", bundle));
    }

    private String property(String name) {
        return Binder.get(environment).bind(name, String.class).orElse("");
    }

    private boolean hasType(String name, Pattern simpleNames) {
        Class<?> type = beans.getType(name, false);
        if (type == null) {
            return false;
        }
        List<Class<?>> types = new ArrayList<>(ClassUtils.getAllInterfacesForClassAsSet(type));
        types.add(type);
        return types.stream().anyMatch(each -> simpleNames.matcher(ClassUtils.getShortName(each)).matches());
    }

    private boolean isFromSpringBoot(String name) {
        BeanDefinition definition = beans.containsBeanDefinition(name) ? beans.getBeanDefinition(name) : null;
        if (!(definition instanceof AnnotatedBeanDefinition)) {
            return false;
        }
        MethodMetadata method = ((AnnotatedBeanDefinition) definition).getFactoryMethodMetadata();
        return method != null && method.getDeclaringClassName().startsWith("org.springframework.boot.");
    }

    private List<String> namesOf(String... types) {
        List<String> names = new ArrayList<>();
        for (String type : types) {
            if (isPresent(type)) {
                Class<?> found = ClassUtils.resolveClassName(type, loader());
                names.addAll(Arrays.asList(BeanFactoryUtils.beanNamesForTypeIncludingAncestors(beans, found)));
            }
        }
        return names;
    }

    private boolean isPresent(String type) {
        return ClassUtils.isPresent(type, loader());
    }

    private ClassLoader loader() {
        return beans.getBeanClassLoader();
    }

    private static RuntimeException needsUrl(String reason) {
        return new InvalidConfigurationPropertyValueException(
                "fencelock.url",
                null,
                reason + ". Set fencelock.url to the server that keeps the locks, such as redis://host:6379");
    }
}
