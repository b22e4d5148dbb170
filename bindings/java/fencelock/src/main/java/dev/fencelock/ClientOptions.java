package dev.fencelock;

import java.time.Duration;
import java.util.Objects;

/**
 * The options of a client, as an immutable value. An option in the URL ({@code fl.prefix=} and so
 * on) applies unless you set it here.
 */
public final class ClientOptions {
    private static final ClientOptions DEFAULTS = new ClientOptions(NamedValues.NONE);

    final NamedValues values;

    private ClientOptions(NamedValues values) {
        this.values = values;
    }

    private ClientOptions with(String name, Object value) {
        return new ClientOptions(values.with(name, Objects.requireNonNull(value, name)));
    }

    /**
     * Returns the defaults.
     *
     * @return the defaults
     */
    public static ClientOptions defaults() {
        return DEFAULTS;
    }

    /**
     * Returns a copy with the timeout for the first connection. A lazy client's first acquire
     * waits at least this long.
     *
     * @param limit 1 ms to 1 h; 5 s by default
     * @return these options with this timeout
     */
    @CheckReturnValue
    public ClientOptions connectTimeout(Duration limit) {
        return with("connect_timeout", limit);
    }

    /**
     * Returns a copy with the timeout of one request, and thus of {@code tryAcquire}. Calls with
     * more time retry the request.
     *
     * @param limit 1 ms to 1 h; 2 s by default, or 10 s on MongoDB
     * @return these options with this timeout
     */
    @CheckReturnValue
    public ClientOptions requestTimeout(Duration limit) {
        return with("request_timeout", limit);
    }

    /**
     * Returns a copy that makes {@code connect} return at once and connect on the first request, so
     * that a service can start before its server.
     *
     * @param lazy false by default
     * @return these options with this setting
     */
    @CheckReturnValue
    public ClientOptions lazy(boolean lazy) {
        return with("lazy", lazy);
    }

    /**
     * Returns a copy with the key prefix (Redis).
     *
     * @param prefix a string without NUL, and without braces or with one cluster hash tag; if it is
     *     empty, the key is the name
     * @return these options with this prefix
     */
    @CheckReturnValue
    public ClientOptions prefix(String prefix) {
        return with("prefix", prefix);
    }

    /**
     * Returns a copy with the number of replicas that must acknowledge an acquire or a renewal
     * before it counts (Redis).
     *
     * @param replicas 0 to 100; the default is {@code "auto"} with Sentinel and Cluster, and otherwise 0
     * @return these options with this number
     */
    @CheckReturnValue
    public ClientOptions replicas(int replicas) {
        return with("replicas", replicas);
    }

    /**
     * Returns a copy with the replicas, given as for {@code fl.replicas} in a URL (Redis). With
     * {@code "auto"}, an acquire waits for one replica if any is online and has reported its
     * progress, and renewals never wait.
     *
     * @param replicas {@code "auto"}, or a number as for {@link #replicas(int)}
     * @return these options with this value
     */
    @CheckReturnValue
    public ClientOptions replicas(String replicas) {
        return with("replicas", replicas);
    }

    /**
     * Returns a copy with the time for which new locks wait after a restart or failover, so that holders
     * can restore the locks that Redis has forgotten (Redis). All clients of a lock need the same value.
     * Zero turns off the wait and the restores, for tests and for servers that never lose a write.
     *
     * @param period 0 to 5 min; 1.5 s by default
     * @return these options with this grace period
     */
    @CheckReturnValue
    public ClientOptions restartGrace(Duration period) {
        return with("restart_grace", period);
    }

    /**
     * Returns a copy with the longest ttl that a lock may have (Redis quorum). A restarted or
     * flushed server doesn't vote for this long, so all clients of the servers need the same value.
     *
     * @param longest 3 s to 24 h; 30 s by default
     * @return these options with this limit
     */
    @CheckReturnValue
    public ClientOptions longestTtl(Duration longest) {
        return with("longest_ttl", longest);
    }

    /**
     * Returns a copy with the collection that keeps the locks (MongoDB).
     *
     * @param collection the name as {@code database.collection}
     * @return these options with this collection
     */
    @CheckReturnValue
    public ClientOptions collection(String collection) {
        return with("collection", collection);
    }

    /**
     * Returns a copy with the parent node of the locks (ZooKeeper), below the chroot of the URL.
     *
     * @param root an absolute path
     * @return these options with this root
     */
    @CheckReturnValue
    public ClientOptions root(String root) {
        return with("root", root);
    }

    /**
     * Returns a copy with the naming scheme for the nodes of waiters (ZooKeeper). Only libraries
     * with the same scheme exclude each other. Once you set it, a lock's name can't contain
     * {@code /} or {@code %}, so the parents of the lock's node belong in {@link #root}.
     *
     * @param layout {@code curator}, {@code kazoo}, {@code curator-rw}, {@code kazoo-rw} or {@code plain}
     * @return these options with this layout
     */
    @CheckReturnValue
    public ClientOptions nodeLayout(String layout) {
        return with("node_layout", layout);
    }

    /**
     * Returns a copy with the CA certificates that verify the server, in place of the system's
     * (Redis and ZooKeeper with TLS).
     *
     * @param file a PEM file
     * @return these options with these CA certificates
     */
    @CheckReturnValue
    public ClientOptions tlsCa(String file) {
        return with("tls_ca", file);
    }

    /**
     * Returns a copy with the client certificate (Redis and ZooKeeper with TLS).
     *
     * @param certificate a PEM file with the certificate and its intermediate certificates
     * @param key a PEM file with its private key
     * @return these options with this certificate
     */
    @CheckReturnValue
    public ClientOptions tlsCert(String certificate, String key) {
        return with("tls_cert", certificate).with("tls_key", key);
    }

    /**
     * Returns a copy with the user name for the servers, which replaces the one in the URL unless
     * it is empty.
     *
     * @param username any string; null leaves it unset
     * @return these options with this user name
     */
    @CheckReturnValue
    public ClientOptions username(String username) {
        return with("username", Objects.toString(username, ""));
    }

    /**
     * Returns a copy with the password for the servers, which replaces the one in the URL unless it
     * is empty. It needs no percent-encoding, and never appears in a message.
     *
     * @param password any string; null leaves it unset
     * @return these options with this password
     */
    @CheckReturnValue
    public ClientOptions password(String password) {
        return with("password", Objects.toString(password, ""));
    }

    /**
     * Returns a copy with a file with the password, which replaces a password in the URL. The file
     * is reread for each new connection, like the TLS files.
     *
     * @param file the path of the file
     * @return these options with this file
     */
    @CheckReturnValue
    public ClientOptions passwordFile(String file) {
        return with("password_file", file);
    }

    /**
     * Returns a copy with the credentials for the sentinels (Redis), since those in the URL are for
     * the Redis servers themselves.
     *
     * @param user the user; null if the sentinels only ask for a password
     * @param password the password
     * @return these options with these credentials
     */
    @CheckReturnValue
    public ClientOptions sentinelAuth(String user, String password) {
        return new ClientOptions(values.with("sentinel_user", user)).with("sentinel_password", password);
    }
}
