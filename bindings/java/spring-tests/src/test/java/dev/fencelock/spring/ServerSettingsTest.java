package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.mongodb.MongoClientSettings;
import com.mongodb.client.MongoClient;
import com.mongodb.client.MongoClients;
import io.lettuce.core.ClientOptions;
import io.lettuce.core.SslOptions;
import io.netty.handler.ssl.util.InsecureTrustManagerFactory;
import java.lang.reflect.Proxy;
import java.util.Arrays;
import java.util.Collections;
import javax.net.ssl.SSLSocketFactory;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.beans.factory.support.DefaultListableBeanFactory;
import org.springframework.boot.context.properties.source.InvalidConfigurationPropertyValueException;
import org.springframework.core.env.StandardEnvironment;
import org.springframework.data.redis.connection.RedisClusterConfiguration;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.data.redis.connection.RedisSentinelConfiguration;
import org.springframework.data.redis.connection.RedisStandaloneConfiguration;
import org.springframework.data.redis.connection.RedisStaticMasterReplicaConfiguration;
import org.springframework.data.redis.connection.jedis.JedisClientConfiguration;
import org.springframework.data.redis.connection.jedis.JedisConnectionFactory;
import org.springframework.data.redis.connection.lettuce.LettuceClientConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceClientConfiguration.LettuceSslClientConfigurationBuilder;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;

/** Tests, without a server, which URL fencelock reads from a bean, and which beans it rejects. */
class ServerSettingsTest {
    private static final RedisStandaloneConfiguration SERVER = new RedisStandaloneConfiguration("a", 1);

    private static void assertUrl(String url, Object factory) {
        assertEquals(url, RedisBackend.of(factory, null).url);
    }

    @Test
    void aSingleRedisServer() {
        RedisStandaloneConfiguration server = new RedisStandaloneConfiguration("::1", 7000);
        server.setDatabase(2);
        server.setUsername("sh:op");
        server.setPassword("p@ss/ w+*%\u00e4");
        String url = "redis://sh%3Aop:p%40ss%2F%20w%2B%2A%25%C3%A4@[::1]:7000/2";
        assertUrl(url, new LettuceConnectionFactory(server));
        assertUrl(url, new JedisConnectionFactory(server));
        assertUrl("redis://a:1/0", new LettuceConnectionFactory("a", 1));
        assertUrl("rediss://a:1/0", lettuce(tls()));
    }

    @Test
    void aRedisCluster() {
        RedisClusterConfiguration cluster = new RedisClusterConfiguration(Arrays.asList("a:1", "b:2"));
        cluster.setPassword("p");
        assertUrl("redis-cluster://:p@a:1,b:2", new LettuceConnectionFactory(cluster));
        assertUrl("redis-cluster://:p@a:1,b:2", new JedisConnectionFactory(cluster));
    }

    @Test
    void sentinels() {
        RedisSentinelConfiguration sentinels = new RedisSentinelConfiguration("shop", Collections.singleton("a:1"));
        sentinels.setDatabase(3);
        sentinels.setSentinelPassword("");
        assertUrl("redis-sentinel://a:1/shop/3", new LettuceConnectionFactory(sentinels));
        sentinels.setSentinelUsername("u");
        sentinels.setSentinelPassword("p&");
        String url = "redis-sentinel://a:1/shop/3?fl.sentinel_user=u&fl.sentinel_password=p%26";
        assertUrl(url, new JedisConnectionFactory(sentinels));
    }

    @ParameterizedTest
    @CsvSource(
            delimiter = '|',
            value = {
                "a.invalid                 | a.invalid:27017/?tls=false&directConnection=true",
                "u:p%40@[::1]:1,a.invalid:2/shop?replicaSet=r"
                        + "                | u:p%40@[::1]:1,a.invalid:2/?tls=false&authSource=shop&replicaSet=r",
                "a.invalid:1/?ssl=true&authMechanism=MONGODB-X509&directConnection=false"
                        + "                | a.invalid:1/?tls=true&authSource=%24external&authMechanism=MONGODB-X509"
            })
    void mongoDb(String given, String expected) {
        try (MongoClient client = MongoClients.create("mongodb://" + given)) {
            assertValidMongoUrl("mongodb://" + expected, client);
        }
    }

    @Test
    void theDatabaseOfAMongoDbUrlComesFirst() {
        assertEquals("shop", MongoBackend.database("mongodb://u:p%2F@a,b/shop?tls=true", "other"));
        assertEquals("", MongoBackend.database("mongodb://a/?tlsCAFile=/ca", "other"));
        assertEquals("other", MongoBackend.database("", "other"));
    }

    @Test
    void mongoDbFoundByDns() {
        MongoClientSettings settings =
                MongoClientSettings.builder().applyToClusterSettings(cluster -> cluster.srvHost("a.b.invalid")).build();
        try (MongoClient client = MongoClients.create(settings)) {
            assertValidMongoUrl("mongodb+srv://a.b.invalid/?tls=false&srvServiceName=mongodb", client);
        }
    }

    private static void assertValidMongoUrl(String url, MongoClient client) {
        assertEquals(url, MongoBackend.of(client, "", null).url);
        new Backend(url, null).connect().close();
    }

    @Test
    void aFactoryThatHidesItsServerIsRejected() {
        Class<?>[] types = {RedisConnectionFactory.class};
        Object likeRedisson = Proxy.newProxyInstance(types[0].getClassLoader(), types, (proxy, method, values) -> 0);
        assertRejected("the class", likeRedisson);
        assertRejected("the class", new LettuceConnectionFactory() {});
        assertRejected(
                "RedisStaticMasterReplicaConfiguration",
                new LettuceConnectionFactory(new RedisStaticMasterReplicaConfiguration("a", 1)));
    }

    @Test
    void tlsThatCannotBeCopiedIsRejected() {
        assertRejected("full check", lettuce(tls().disablePeerVerification()));
        assertRejected("STARTTLS", lettuce(tls().startTls()));
        assertRejected("protocols", lettuce(SslOptions.builder().protocols("TLSv1.3")));
        assertRejected("ciphers", lettuce(SslOptions.builder().cipherSuites("TLS_AES_256_GCM_SHA384")));
        assertRejected(
                "TrustManager", lettuce(SslOptions.builder().trustManager(InsecureTrustManagerFactory.INSTANCE)));
        SSLSocketFactory sockets = (SSLSocketFactory) SSLSocketFactory.getDefault();
        JedisClientConfiguration jedis = JedisClientConfiguration.builder().useSsl().sslSocketFactory(sockets).build();
        assertRejected("its own SSLContext", new JedisConnectionFactory(SERVER, jedis));
        try (MongoClient client = MongoClients.create("mongodb://a.invalid/?tls=true&tlsAllowInvalidHostnames=true")) {
            assertRejected("full check", client);
        }
    }

    private static LettuceSslClientConfigurationBuilder tls() {
        return LettuceClientConfiguration.builder().useSsl();
    }

    private static Object lettuce(LettuceSslClientConfigurationBuilder tls) {
        return new LettuceConnectionFactory(SERVER, tls.build());
    }

    private static Object lettuce(SslOptions.Builder options) {
        ClientOptions client = ClientOptions.builder().sslOptions(options.build()).build();
        return new LettuceConnectionFactory(SERVER, tls().and().clientOptions(client).build());
    }

    @Test
    void withoutAServerTheStartFails() {
        assertRejected("no RedisConnectionFactory");
    }

    @Test
    void severalServersNeedAChoice() {
        Object first = new LettuceConnectionFactory("a", 1);
        try (MongoClient mongo = MongoClients.create("mongodb://a.invalid")) {
            assertRejected("fencelock.server-bean", first, mongo);
        }
        assertRejected("fencelock.server-bean", first, new LettuceConnectionFactory("b", 1));
        factory(first, new JedisConnectionFactory(SERVER)).create(new FencelockProperties()).close();

        FencelockProperties chosen = new FencelockProperties();
        chosen.setServerBean("bean1");
        factory(new LettuceConnectionFactory() {}, first).create(chosen).close();
        assertThrows(InvalidConfigurationPropertyValueException.class, () -> factory(first).create(chosen));
    }

    private static ClientFactory factory(Object... beans) {
        DefaultListableBeanFactory factory = new DefaultListableBeanFactory();
        for (int i = 0; i < beans.length; i++) {
            factory.registerSingleton("bean" + i, beans[i]);
        }
        return new ClientFactory(factory, new StandardEnvironment());
    }

    private static void assertRejected(String reason, Object... beans) {
        Exception error =
                assertThrows(
                        InvalidConfigurationPropertyValueException.class,
                        () -> factory(beans).create(new FencelockProperties()));
        assertTrue(error.getMessage().contains(reason), error.getMessage());
        assertTrue(error.getMessage().contains("Set fencelock.url"), error.getMessage());
        assertFalse(error.getMessage().contains("localhost"), error.getMessage());
    }

    @ParameterizedTest
    @CsvSource(
            delimiter = '|',
            value = {
                "redis://u:secret@a:1/2                            | redis://a:1/2",
                "redis://:se@c/ret@a:1                             | redis://a:1",
                "redis-sentinel://a,b/s?fl.sentinel_password=secret | redis-sentinel://a,b/s",
                "redis://:sec?ret@a                                | redis:",
                "redis://a?password=sec@ret                        | redis:",
                "redis://a?password=secret&fl.prefix=lock:         | redis://a?fl.prefix=lock:",
                "memory:shop                                       | memory:shop"
            })
    void theLogShowsNoSecret(String url, String shown) {
        assertEquals(shown, new Backend(url, null).toString());
    }
}
