package dev.fencelock.spring.autoconfigure;

import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assertions.assertEquals;

import com.mongodb.MongoClientSettings;
import com.mongodb.client.MongoClient;
import com.mongodb.client.MongoClients;
import dev.fencelock.InvalidArgumentException;
import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.LazyInitializationBeanFactoryPostProcessor;
import org.springframework.boot.SpringBootVersion;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.context.annotation.ImportCandidates;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.Lifecycle;
import org.springframework.context.support.DefaultLifecycleProcessor;
import org.springframework.data.redis.connection.RedisStandaloneConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.util.ClassUtils;

/** Tests, without a server, the URL for Spring Boot's properties, and the settings that stop the start. */
class ServerSettingsTest {
    private static final int BOOT =
            Integer.parseInt(SpringBootVersion.getVersion().split("\\.")[0]);
    private static final String REDIS = "spring.data.redis.";
    private static final String MONGODB = BOOT == 4 ? "spring.mongodb." : "spring.data.mongodb.";
    private static final String REDIS_TLS = "ssl.enabled=true";

    /** Returns an application with lazy beans, and the auto-configurations whose names match. */
    private static ApplicationContextRunner app(String pattern, String prefix, String... settings) {
        ApplicationContextRunner app =
                new ApplicationContextRunner().withBean(LazyInitializationBeanFactoryPostProcessor.class);
        for (String name : ImportCandidates.load(AutoConfiguration.class, null)) {
            if (name.matches(".*\\.(Ssl|" + pattern + ")AutoConfiguration")) {
                app = app.withConfiguration(AutoConfigurations.of(ClassUtils.resolveClassName(name, null)));
            }
        }
        return app.withPropertyValues(
                Arrays.stream(settings).map(prefix::concat).toArray(String[]::new));
    }

    static ApplicationContextRunner redis(String... settings) {
        return app("(Data)?Redis", REDIS, settings);
    }

    static ApplicationContextRunner mongoDb(String... settings) {
        return app("Mongo", MONGODB, settings);
    }

    private static void assertUrl(String url, ApplicationContextRunner app) {
        app.run(context -> {
            assertEquals(url, ClientFactory.urlOf(context));
            ClientFactory.connect(new FencelockProperties(), context).close();
        });
    }

    private static void assertRejected(String reason, ApplicationContextRunner app) {
        app.run(context -> assertThatThrownBy(() -> ClientFactory.connect(new FencelockProperties(), context))
                .isInstanceOf(InvalidArgumentException.class)
                .hasMessageStartingWith("fencelock can't take its server from Spring Boot's properties: ")
                .hasMessageContainingAll(reason, "Set fencelock.url"));
    }

    @Test
    void aSingleRedisServer() {
        assertUrl("redis://localhost:6379/0", redis());
        assertUrl(
                "redis://sh%3Aop:p%40ss%2F%20w%2B%2A%25%C3%A4@[::1]:7000/2",
                redis("host=::1", "port=7000", "database=2", "username=sh:op", "password=p@ss/ w+*%\u00e4"));
        assertUrl("rediss://a:6379/0", redis("host=a", REDIS_TLS));
        assertUrl("rediss://u:p%40@a:1/0", redis("url=rediss://u:p%40@a:1", "host=b"));
    }

    @ParameterizedTest
    @ValueSource(strings = {"redis://u:42?x@a:1", "redis://u:42#x@a:1", "redis://u:42/0?x@a:1"})
    void aRedisUrlWhosePasswordNeedsEncodingStopsTheStart(String url) {
        assertRejected(REDIS + "url has an @ after a /, ? or #; percent-encode", redis("url=" + url));
    }

    @Test
    void aMongoDbUriWhosePasswordNeedsEncodingStopsTheStart() {
        // All drivers accept this URI, but the newer ones take `u:42` for the host.
        assertRejected(
                MONGODB + "uri has an @ after a /, ? or #; percent-encode",
                mongoDb("uri=mongodb://u:42?x=y@a.invalid/shop"));
    }

    @Test
    void aRedisCluster() {
        assertUrl("redis-cluster://:p@a:1,b:2", redis("cluster.nodes[0]=a:1", "cluster.nodes[1]=b:2", "password=p"));
    }

    @Test
    void sentinels() {
        assertUrl(
                "redis-sentinel://a:1/shop/0?fl.sentinel_user=u&fl.sentinel_password=p%26",
                redis("sentinel.master=shop", "sentinel.nodes=a:1", "sentinel.username=u", "sentinel.password=p&"));
    }

    @ParameterizedTest
    @CsvSource(
            delimiter = '|',
            value = {
                "mongodb://a.invalid                          | mongodb://a.invalid/?directConnection=true",
                "mongodb://u:p%40@[::1]:1/shop?replicaSet=r   | mongodb://u:p%40@[::1]:1/shop?replicaSet=r",
                "mongodb://a.invalid/?replicaSet=r;w=0;tls=true | mongodb://a.invalid/?replicaSet=r&tls=true",
                "mongodb://u:p@a.invalid/shop?appName=a@b     | mongodb://u:p@a.invalid/shop?directConnection=true",
                "mongodb://a.invalid:1/?w=1&appname=@a@&tls=true | mongodb://a.invalid:1/?tls=true&directConnection=true",
                "mongodb://a.invalid,b.invalid/?w=0&ssl=true  | mongodb://a.invalid,b.invalid/?ssl=true"
            })
    void aMongoDbUriKeepsItsDatabaseAndLosesItsTuning(String uri, String url) {
        assertUrl(url, mongoDb("uri=" + uri, "database=other"));
    }

    @Test
    void theHostOfMongoDb() {
        assertUrl(
                "mongodb://u:p@a.invalid:1/?replicaSet=r&authSource=admin",
                mongoDb("host=a.invalid", "port=1", "database=shop", "replica-set-name=r")
                        .withPropertyValues(MONGODB + "username=u", MONGODB + "password=p")
                        .withPropertyValues(MONGODB + "authentication-database=admin"));
    }

    @Test
    void aBeanThatCanOverrideThePropertiesStopsTheStart() {
        String reason = "the bean \"own\"";
        assertRejected(reason, redis().withBean("own", LettuceConnectionFactory.class));
        assertRejected(reason, redis().withBean("own", RedisStandaloneConfiguration.class));
        assertRejected(reason, mongoDb().withBean("own", MongoClient.class, () -> MongoClients.create()));
        assertRejected(
                reason, mongoDb().withBean("own", MongoClientSettings.class, MongoClientSettings.builder()::build));
    }

    @Test
    void connectionDetailsStopTheStart() {
        String ofRedis = BOOT == 3 ? "autoconfigure.data.redis.Redis" : "data.redis.autoconfigure.DataRedis";
        String ofMongoDb = BOOT == 3 ? "autoconfigure.mongo.Mongo" : "mongodb.autoconfigure.Mongo";
        // Without auto-start, nothing asks for an instance of the interface.
        ApplicationContextRunner redis = redis().withBean("lifecycleProcessor", NoAutoStart.class, NoAutoStart::new);
        assertRejected("the bean \"own\"", redis.withBean("own", connectionDetails(ofRedis)));
        assertRejected("the bean \"own\"", mongoDb().withBean("own", connectionDetails(ofMongoDb)));
    }

    private static final class NoAutoStart extends DefaultLifecycleProcessor {
        @Override
        protected Map<String, Lifecycle> getLifecycleBeans() {
            return new HashMap<>();
        }
    }

    private static Class<?> connectionDetails(String prefix) {
        return ClassUtils.resolveClassName("org.springframework.boot." + prefix + "ConnectionDetails", null);
    }

    @Test
    void anSslBundleStopsTheStart() {
        String bundle = "spring.ssl.bundle.jks.own.protocol=TLS";
        assertRejected(REDIS + "ssl.bundle", redis("ssl.bundle=own").withPropertyValues(bundle));
        assertRejected(MONGODB + "ssl.bundle", mongoDb("ssl.bundle=own").withPropertyValues(bundle));
    }

    @Test
    void otherTlsSettingsStopTheStart() {
        assertRejected(
                "javax.net.ssl.trustStore", redis(REDIS_TLS).withSystemProperties("javax.net.ssl.trustStore=own"));
        assertRejected("tlsInsecure", mongoDb("uri=mongodb://a.invalid/?tls=true&tlsInsecure=true"));
    }

    @Test
    void replicasApplyToTheServerOfSpringBoot() {
        redis().run(context -> {
            FencelockProperties properties = new FencelockProperties();
            properties.setReplicas("auto");
            ClientFactory.connect(properties, context).close();
            properties.setReplicas("all");
            assertThatThrownBy(() -> ClientFactory.connect(properties, context)).hasMessageContaining("expected auto");
        });
    }

    @Test
    void restartGraceAppliesToTheServerOfSpringBoot() {
        redis().run(context -> {
            FencelockProperties properties = new FencelockProperties();
            properties.setRestartGrace(Duration.ZERO);
            ClientFactory.connect(properties, context).close();
            properties.setRestartGrace(Duration.ofMinutes(6));
            assertThatThrownBy(() -> ClientFactory.connect(properties, context))
                    .hasMessageContaining("0 to 5 min")
                    .hasMessageNotContaining("fencelock.url");
        });
    }

    @Test
    void noServerOrTwoServersStopTheStart() {
        assertRejected("no RedisConnectionFactory", new ApplicationContextRunner());
        assertRejected("both Redis and MongoDB", app("(Data)?Redis|Mongo", ""));
    }
}
