package dev.fencelock.spring;

import java.net.URLEncoder;
import java.nio.charset.StandardCharsets;
import java.util.List;
import org.springframework.boot.autoconfigure.data.redis.RedisConnectionDetails;
import org.springframework.boot.autoconfigure.data.redis.RedisProperties;

/** The URL of the Redis that Spring Boot is configured for. */
final class RedisUrl {
    private RedisUrl() {}

    static String of(RedisConnectionDetails redis, RedisProperties properties) {
        String url = properties.getUrl();
        boolean tls = properties.getSsl().isEnabled() || url != null && url.startsWith("rediss:");
        String scheme = tls ? "rediss" : "redis";
        String user = user(redis.getUsername(), redis.getPassword());
        if (redis.getSentinel() != null) {
            RedisConnectionDetails.Sentinel sentinel = redis.getSentinel();
            String path = encoded(sentinel.getMaster()) + "/" + sentinel.getDatabase();
            String login = sentinel.getPassword() == null ? "" : sentinelLogin(sentinel);
            return scheme + "-sentinel://" + user + hosts(sentinel.getNodes()) + "/" + path + login;
        }
        if (redis.getCluster() != null) {
            return scheme + "-cluster://" + user + hosts(redis.getCluster().getNodes());
        }
        RedisConnectionDetails.Standalone server = redis.getStandalone();
        String host = host(server.getHost(), server.getPort());
        return scheme + "://" + user + host + "/" + server.getDatabase();
    }

    private static String sentinelLogin(RedisConnectionDetails.Sentinel sentinel) {
        String password = "?fl.sentinel_password=" + encoded(sentinel.getPassword());
        String user = sentinel.getUsername();
        return user == null ? password : password + "&fl.sentinel_user=" + encoded(user);
    }

    private static String user(String name, String password) {
        if (password == null) {
            return "";
        }
        return (name == null ? "" : encoded(name)) + ":" + encoded(password) + "@";
    }

    private static String hosts(List<RedisConnectionDetails.Node> nodes) {
        return String.join(
                ",", nodes.stream().map(node -> host(node.host(), node.port())).toList());
    }

    private static String host(String name, int port) {
        return (name.contains(":") && !name.startsWith("[") ? "[" + name + "]" : name) + ":" + port;
    }

    private static String encoded(String text) {
        return URLEncoder.encode(text, StandardCharsets.UTF_8).replace("+", "%20");
    }
}
