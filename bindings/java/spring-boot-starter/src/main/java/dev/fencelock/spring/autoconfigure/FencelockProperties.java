package dev.fencelock.spring.autoconfigure;

import java.time.Duration;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.core.Ordered;

/** Configuration properties of fencelock. */
@ConfigurationProperties("fencelock")
public class FencelockProperties {
    /**
     * The last order that is outside {@code @Transactional}, so a waiter holds no connection. Spring
     * Retry has the same order and is defined earlier, so it runs outside the lock.
     */
    public static final int DEFAULT_ORDER = Ordered.LOWEST_PRECEDENCE - 1;

    /**
     * URL of the backend that keeps the locks, such as redis://localhost:6379. Defaults to the
     * hosts, database and credentials in Spring Boot's properties for Redis or MongoDB, even alongside
     * Redisson's starter. Sentinels that demand a login get Redis's, unless they have their own. If
     * another bean or setting could override those properties, the startup fails and asks for a URL.
     * With memory:, which is for tests, the properties replicas, restart-grace, collection, username
     * and password are ignored.
     */
    private String url;

    /** User name for the backend, which replaces the one in the URL. */
    private String username;

    /** Password for the backend, which replaces the one in the URL and needs no percent-encoding. */
    private String password;

    /**
     * Prefix of the keys in Redis, which is "fencelock:" by default. An empty value means no prefix.
     * Overrides fl.prefix in the URL.
     */
    private String prefix;

    /**
     * Collection that keeps the locks in MongoDB, as database.collection, which is fencelock.locks by
     * default. Overrides fl.collection in the URL.
     */
    private String collection;

    /**
     * Number of Redis replicas that must acknowledge a lock before it counts, or "auto" for one
     * replica if any is online and has reported its progress. Overrides fl.replicas in the URL.
     */
    private String replicas;

    /**
     * Time for which new locks wait after a restart or failover of Redis, which is 1.5 s by default.
     * All clients of a lock need the same value, and 0 suits tests. Overrides fl.restart_grace_ms in
     * the URL.
     */
    private Duration restartGrace;

    /**
     * Time for which @Locked and Locks wait for a lock that is taken. In a burst or an outage, a call
     * can take longer; see the Javadoc of NamedLock.
     */
    private Duration timeout = Duration.ofSeconds(30);

    /** Time for which the backend keeps a lock of @Locked or Locks after a crash. */
    private Duration ttl = Duration.ofSeconds(30);

    /**
     * Order of the advice for @Locked. Advice with a lower order runs outside the lock. With 2147483647,
     * so does @Cacheable, but the lock then joins the transaction, and each waiter holds a connection.
     */
    private int order = DEFAULT_ORDER;

    /**
     * Whether to end the database session of a holder that has lost its lock and blocks the fence.
     */
    private boolean evictStale;

    private final Jdbc jdbc = new Jdbc();

    /** Returns true for a bare number, which Spring would take for milliseconds. */
    public static boolean lacksUnit(String time) {
        return time.trim().matches("[+-]?0*[1-9]\\d*");
    }

    public String getUrl() {
        return url;
    }

    public void setUrl(String url) {
        this.url = url;
    }

    public String getUsername() {
        return username;
    }

    public void setUsername(String username) {
        this.username = username;
    }

    public String getPassword() {
        return password;
    }

    public void setPassword(String password) {
        this.password = password;
    }

    public String getPrefix() {
        return prefix;
    }

    public void setPrefix(String prefix) {
        this.prefix = prefix;
    }

    public String getCollection() {
        return collection;
    }

    public void setCollection(String collection) {
        this.collection = collection;
    }

    public String getReplicas() {
        return replicas;
    }

    public void setReplicas(String replicas) {
        this.replicas = replicas;
    }

    public Duration getRestartGrace() {
        return restartGrace;
    }

    public void setRestartGrace(Duration restartGrace) {
        this.restartGrace = restartGrace;
    }

    public Duration getTimeout() {
        return timeout;
    }

    public void setTimeout(Duration timeout) {
        this.timeout = timeout;
    }

    public Duration getTtl() {
        return ttl;
    }

    public void setTtl(Duration ttl) {
        this.ttl = ttl;
    }

    public int getOrder() {
        return order;
    }

    public void setOrder(int order) {
        this.order = order;
    }

    public boolean isEvictStale() {
        return evictStale;
    }

    public void setEvictStale(boolean evictStale) {
        this.evictStale = evictStale;
    }

    public Jdbc getJdbc() {
        return jdbc;
    }

    /** The fence in SQL databases. */
    public static class Jdbc {
        /** When to create the fence table at startup, if it is missing. */
        private InitializeSchema initializeSchema = InitializeSchema.EMBEDDED;

        /**
         * Whether to allow a fence on a lazy routing data source. The route must be chosen before
         * the locked method is called.
         */
        private boolean allowLazyRouting;

        public boolean isAllowLazyRouting() {
            return allowLazyRouting;
        }

        public void setAllowLazyRouting(boolean allowLazyRouting) {
            this.allowLazyRouting = allowLazyRouting;
        }

        public InitializeSchema getInitializeSchema() {
            return initializeSchema;
        }

        public void setInitializeSchema(InitializeSchema initializeSchema) {
            this.initializeSchema = initializeSchema;
        }
    }

    /** The mode for creating the fence table at startup. */
    public enum InitializeSchema {
        /** Your migrations create the table. */
        NEVER,
        /** The table is created if the primary data source is an in-memory H2 database. */
        EMBEDDED,
        /** The table is created in the primary data source. */
        ALWAYS
    }
}
