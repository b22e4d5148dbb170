package dev.fencelock.spring;

import static dev.fencelock.spring.UnusableSetting.rejectIf;

import java.io.File;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.function.Supplier;
import java.util.stream.Collectors;
import javax.net.ssl.SSLParameters;
import org.springframework.data.redis.connection.RedisClusterConfiguration;
import org.springframework.data.redis.connection.RedisNode;
import org.springframework.data.redis.connection.RedisPassword;
import org.springframework.data.redis.connection.RedisSentinelConfiguration;
import org.springframework.data.redis.connection.RedisSocketConfiguration;
import org.springframework.data.redis.connection.RedisStandaloneConfiguration;
import org.springframework.util.StringUtils;

/** Reads the settings of a connection factory of Spring Data Redis. */
final class RedisBackend {
    private static final String PACKAGE = "org.springframework.data.redis.connection.";

    private RedisBackend() {}

    /**
     * Returns the server of the factory.
     *
     * @param ofSpringBoot returns the certificates from which Spring Boot made an {@code SSLContext}
     */
    static Backend of(Object factory, Supplier<Certificates> ofSpringBoot) {
        // A subclass may connect to another server than the one in its settings.
        String type = factory.getClass().getName();
        if (type.equals(PACKAGE + "lettuce.LettuceConnectionFactory")) {
            return ofLettuce(factory);
        }
        if (type.equals(PACKAGE + "jedis.JedisConnectionFactory")) {
            return ofJedis(factory, ofSpringBoot);
        }
        throw new UnusableSetting("the class " + type);
    }

    private static Backend ofLettuce(Object factory) {
        Object client = Reflection.get(factory, "getClientConfiguration");
        rejectIf(Reflection.get(client, "getRedisCredentialsProviderFactory") != null, "a credentials provider");
        Object resolver = Reflection.get(client, "getClientResources", "socketAddressResolver");
        rejectIf(Reflection.hasField(resolver, "mappingFunction"), "a MappingSocketAddressResolver");
        // The getters return localhost for a kind of configuration that they don't know.
        Object servers = Reflection.field(factory, "configuration");
        if (!(Boolean) Reflection.get(client, "isUseSsl") || servers instanceof RedisSocketConfiguration) {
            return new Backend(url("redis", servers), null);
        }
        rejectIf((Boolean) Reflection.get(client, "isStartTls"), "STARTTLS");
        Object mode = Reflection.get(client, "getVerifyMode");
        boolean verifies =
                mode == null ? (Boolean) Reflection.get(client, "isVerifyPeer") : "FULL".equals(mode.toString());
        rejectIf(!verifies, "TLS without a full check of the server's certificate");
        Object options = Reflection.get(client, "getClientOptions", "getSslOptions");
        return new Backend(url("rediss", servers), Certificates.ofLettuce(options));
    }

    private static Backend ofJedis(Object factory, Supplier<Certificates> ofSpringBoot) {
        Object client = Reflection.get(factory, "getClientConfiguration");
        rejectIf(Reflection.get(client, "getCustomizer") != null, "a JedisClientConfigBuilderCustomizer");
        rejectIf(
                Reflection.hasField(factory, "providedShardInfo")
                        && (Boolean) Reflection.field(factory, "providedShardInfo"),
                "a JedisShardInfo");
        Object servers = Reflection.field(factory, "configuration");
        if (servers == null) {
            servers = Reflection.get(factory, "getStandaloneConfiguration");
        }
        if (!(Boolean) Reflection.get(client, "isUseSsl")) {
            return new Backend(url("redis", servers), null);
        }
        rejectIf(Reflection.get(client, "getHostnameVerifier") != null, "a HostnameVerifier");
        Object parameters = Reflection.get(client, "getSslParameters");
        if (parameters != null) {
            Certificates.checkOptions((SSLParameters) parameters);
        }
        boolean hasContext = Reflection.get(client, "getSslSocketFactory") != null;
        return new Backend(url("rediss", servers), hasContext ? ofSpringBoot.get() : Certificates.ofJvm());
    }

    private static String url(String scheme, Object servers) {
        if (servers instanceof RedisStandaloneConfiguration) {
            RedisStandaloneConfiguration server = (RedisStandaloneConfiguration) servers;
            String address = Backend.address(server.getHostName(), server.getPort());
            return scheme + "://" + credentials(server) + address + "/" + server.getDatabase();
        }
        if (servers instanceof RedisClusterConfiguration) {
            RedisClusterConfiguration cluster = (RedisClusterConfiguration) servers;
            return scheme + "-cluster://" + credentials(cluster) + addresses(cluster.getClusterNodes());
        }
        if (servers instanceof RedisSentinelConfiguration) {
            return sentinelUrl(scheme, (RedisSentinelConfiguration) servers);
        }
        if (servers instanceof RedisSocketConfiguration) {
            return socketUrl((RedisSocketConfiguration) servers);
        }
        throw new UnusableSetting("a " + servers.getClass().getSimpleName());
    }

    private static String sentinelUrl(String scheme, RedisSentinelConfiguration sentinels) {
        String path = "/" + Backend.encoded(sentinels.getMaster().getName()) + "/" + sentinels.getDatabase();
        String url = scheme + "-sentinel://" + credentials(sentinels) + addresses(sentinels.getSentinels()) + path;
        List<String> options = new ArrayList<>();
        addIfSet(options, "fl.sentinel_user", text(sentinels, "getSentinelUsername"));
        addIfSet(options, "fl.sentinel_password", text(sentinels, "getSentinelPassword"));
        return Backend.withOptions(url, options);
    }

    private static String socketUrl(RedisSocketConfiguration socket) {
        String path = Backend.encoded(new File(socket.getSocket()).getAbsolutePath()).replace("%2F", "/");
        List<String> options = new ArrayList<>();
        options.add(Backend.option("db", socket.getDatabase()));
        addIfSet(options, "username", text(socket, "getUsername"));
        addIfSet(options, "password", text(socket, "getPassword"));
        return Backend.withOptions("redis+unix://" + path, options);
    }

    private static void addIfSet(List<String> options, String name, String value) {
        if (!value.isEmpty()) {
            options.add(Backend.option(name, value));
        }
    }

    private static String credentials(Object servers) {
        String user = text(servers, "getUsername");
        String password = text(servers, "getPassword");
        return (user + password).isEmpty() ? "" : Backend.encoded(user) + ":" + Backend.encoded(password) + "@";
    }

    /** Returns a user name or a password, or the empty string if there is none. */
    private static String text(Object servers, String getter) {
        Object value = Reflection.get(servers, getter);
        if (value instanceof RedisPassword) {
            return ((RedisPassword) value).map(String::new).orElse("");
        }
        return StringUtils.hasText((String) value) ? (String) value : "";
    }

    private static String addresses(Collection<RedisNode> nodes) {
        return nodes.stream()
                .map(node -> Backend.address(node.getHost(), node.getPort()))
                .collect(Collectors.joining(","));
    }
}
