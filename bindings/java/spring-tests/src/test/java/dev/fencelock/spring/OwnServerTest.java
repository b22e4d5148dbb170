package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import com.mongodb.MongoClientSettings;
import com.mongodb.client.MongoClient;
import com.mongodb.client.MongoClients;
import com.mongodb.client.MongoCollection;
import dev.fencelock.AuthFailedException;
import dev.fencelock.Fencelock;
import dev.fencelock.RustLock;
import io.lettuce.core.ClientOptions;
import io.lettuce.core.SslOptions;
import java.io.File;
import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.Collections;
import java.util.UUID;
import java.util.stream.IntStream;
import javax.net.ssl.SSLContext;
import org.bson.Document;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.boot.test.system.OutputCaptureExtension;
import org.springframework.context.support.GenericApplicationContext;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.data.redis.connection.RedisSocketConfiguration;
import org.springframework.data.redis.connection.RedisStandaloneConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceClientConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.StringRedisTemplate;
import redis.clients.jedis.Jedis;

/** Tests that, without {@code fencelock.url}, the locks are in the server that the application uses. */
@Tag("slow")
class OwnServerTest {
    private static final String PASSWORD = "p@ss/ w+*%&?#";
    private static final String REDIS = App.BOOT == 2 ? "spring.redis." : "spring.data.redis.";
    private static final String MONGODB = App.BOOT == 4 ? "spring.mongodb." : "spring.data.mongodb.";
    private static final String NO_BUNDLES = "Spring Boot 2 has no SSL bundles";

    @TempDir static Path folder;

    private static OwnServers servers;
    private static int port;
    private static int tlsPort;
    private static int mutualTlsPort;

    @BeforeAll
    static void start() throws Exception {
        servers = new OwnServers(folder);
        servers.createCertificate("server");
        servers.createCertificate("client");
        String tls = "tls-cert-file server.crt\ntls-key-file server.key\ntls-ca-cert-file client.crt\ntls-port ";
        tlsPort = OwnServers.freePort();
        port =
                servers.redis(
                        "user default on \">" + PASSWORD + "\" >plain ~* &* +@all",
                        "user shop on \">shop" + PASSWORD + "\" ~* &* +@all",
                        "unixsocket redis.sock",
                        "tls-auth-clients no",
                        tls + tlsPort);
        mutualTlsPort = OwnServers.freePort();
        servers.redis(tls + mutualTlsPort);
    }

    @AfterAll
    static void stop() {
        servers.close();
    }

    /** Prepares an application with these properties of one library, and without {@code fencelock.url}. */
    private static App app(String library, String prefix, String... settings) {
        App app = new App().with(library).set("fencelock.url");
        for (String setting : settings) {
            app.set(prefix + setting);
        }
        return app;
    }

    private static App redis(String... settings) {
        return app(App.REDIS, REDIS, settings);
    }

    private static <T> App withBean(App app, Class<T> type, T bean) {
        return app.customize(
                builder ->
                        builder.initializers(
                                context -> ((GenericApplicationContext) context).registerBean(type, () -> bean)));
    }

    /** Checks that the application's own template sees the key of a lock. */
    private static void assertLocksInRedis(App prepared) {
        String name = UUID.randomUUID().toString();
        try (App app = prepared.start();
                RustLock held = app.bean(Fencelock.class).acquire(name)) {
            assertTrue(app.bean(StringRedisTemplate.class).hasKey("fencelock:" + name));
        }
    }

    private static Throwable startFailure(App app) {
        return NestedExceptionUtils.getMostSpecificCause(assertThrows(RuntimeException.class, app::start));
    }

    @ParameterizedTest
    @ValueSource(strings = {"lettuce", "jedis"})
    @ExtendWith(OutputCaptureExtension.class)
    void aUserWithAnOddPassword(String client, CapturedOutput output) {
        App app = redis("client-type=" + client, "port=" + port, "database=3");
        app.set(REDIS + "username=shop", REDIS + "password=shop" + PASSWORD);
        assertLocksInRedis(app.set("logging.level.dev.fencelock.spring.ClientFactory=info"));
        assertTrue(output.getAll().contains("keeps its locks in redis://localhost:" + port + "/3 (from the bean"));
        assertFalse(output.getAll().contains("p%40ss"));
    }

    @Test
    void aUrlWithOnlyAPassword() {
        assertLocksInRedis(redis("url=redis://plain@127.0.0.1:" + port));
    }

    @Test
    void anOwnFactoryWinsOverTheProperties() {
        RedisStandaloneConfiguration server = new RedisStandaloneConfiguration("127.0.0.1", port);
        server.setPassword(PASSWORD);
        LettuceConnectionFactory factory = new LettuceConnectionFactory(server);
        assertLocksInRedis(withBean(redis("port=1"), LettuceConnectionFactory.class, factory));
    }

    /** Asks the server over TCP, because Lettuce needs a native library for the socket. */
    @Test
    void aUnixSocket() {
        RedisSocketConfiguration socket = new RedisSocketConfiguration(servers.file("redis.sock"));
        socket.setUsername("shop");
        socket.setPassword("shop" + PASSWORD);
        socket.setDatabase(4);
        try (Fencelock client = RedisBackend.of(new LettuceConnectionFactory(socket), null).connect();
                RustLock held = client.acquire("socket");
                Jedis jedis = new Jedis("127.0.0.1", port)) {
            jedis.auth("plain");
            jedis.select(4);
            assertTrue(jedis.exists("fencelock:socket"));
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"", "s&cret"})
    void sentinels(String password) throws Exception {
        int sentinel =
                servers.redis(
                        "requirepass \"" + password + "\"",
                        "sentinel monitor shop 127.0.0.1 " + port + " 1",
                        "sentinel auth-pass shop plain");
        assertLocksInRedis(
                redis(
                        "sentinel.master=shop",
                        "sentinel.nodes=127.0.0.1:" + sentinel,
                        "sentinel.password=" + password,
                        "password=" + PASSWORD,
                        "database=2"));
    }

    @Test
    void aCluster() throws Exception {
        String bus = "cluster-port " + OwnServers.freePort();
        int node = servers.redis("cluster-enabled yes", "cluster-announce-ip 127.0.0.1", bus);
        try (Jedis jedis = new Jedis("127.0.0.1", node)) {
            jedis.clusterAddSlots(IntStream.range(0, 16384).toArray());
            Race.await("the cluster", () -> jedis.clusterInfo().contains("cluster_state:ok"));
        }
        assertLocksInRedis(redis("cluster.nodes=127.0.0.1:" + node));
    }

    @Test
    void tlsUsesTheAuthoritiesOfTheJvm() {
        String url = "url=rediss://plain@localhost:" + tlsPort;
        assertEquals(AuthFailedException.class, startFailure(redis(url)).getClass());
        System.setProperty("javax.net.ssl.trustStore", servers.file("server.jks"));
        try {
            assertLocksInRedis(redis(url));
        } finally {
            System.clearProperty("javax.net.ssl.trustStore");
        }
    }

    private static App withOwnMutualTls(int port) {
        SslOptions tls =
                SslOptions.builder()
                        .trustManager(new File(servers.file("server.crt")))
                        .keystore(new File(servers.file("client.p12")), OwnServers.STORE_PASSWORD.toCharArray())
                        .build();
        ClientOptions options = ClientOptions.builder().sslOptions(tls).build();
        LettuceConnectionFactory factory =
                new LettuceConnectionFactory(
                        new RedisStandaloneConfiguration("localhost", port),
                        LettuceClientConfiguration.builder().clientOptions(options).useSsl().build());
        return withBean(redis(), LettuceConnectionFactory.class, factory);
    }

    @Test
    void aPrivateKeyLeavesNoFile(@TempDir Path temporary) throws Exception {
        System.setProperty("fencelock.tmpdir", temporary.toString());
        try {
            assertLocksInRedis(withOwnMutualTls(mutualTlsPort));
            assertNotNull(startFailure(withOwnMutualTls(OwnServers.freePort())));
            assertEquals(0, temporary.toFile().list().length);
            try (PemFile file = new PemFile("key")) {
                assertEquals("rw-------", PosixFilePermissions.toString(Files.getPosixFilePermissions(file.path)));
            }
        } finally {
            System.clearProperty("fencelock.tmpdir");
        }
    }

    @Test
    void withoutAPrivateKeyTheServerMayStartLater() throws Exception {
        int later = OwnServers.freePort();
        System.setProperty("javax.net.ssl.trustStore", servers.file("server.jks"));
        try (App app = redis("url=rediss://localhost:" + later).start()) {
            servers.redis(
                    "tls-cert-file server.crt", "tls-key-file server.key", "tls-auth-clients no", "tls-port " + later);
            app.bean(Fencelock.class).acquire("later").release();
        } finally {
            System.clearProperty("javax.net.ssl.trustStore");
        }
    }

    private static App withBundles(App app) {
        return app.with("Ssl")
                .set(
                        "spring.ssl.bundle.pem.pem.truststore.certificate=file:" + servers.file("server.crt"),
                        "spring.ssl.bundle.pem.pem.keystore.certificate=file:" + servers.file("client.crt"),
                        "spring.ssl.bundle.pem.pem.keystore.private-key=file:" + servers.file("client.key"),
                        "spring.ssl.bundle.jks.jks.truststore.location=file:" + servers.file("server.jks"),
                        "spring.ssl.bundle.jks.jks.truststore.password=" + OwnServers.STORE_PASSWORD,
                        "spring.ssl.bundle.jks.jks.keystore.location=file:" + servers.file("client.p12"),
                        "spring.ssl.bundle.jks.jks.keystore.password=" + OwnServers.STORE_PASSWORD);
    }

    @ParameterizedTest
    @ValueSource(strings = {"lettuce", "jedis"})
    void redisWithAnSslBundle(String client) {
        assumeTrue(App.BOOT > 2, NO_BUNDLES);
        for (String bundle : new String[] {"pem", "jks"}) {
            App app = redis("client-type=" + client, "port=" + mutualTlsPort, "ssl.bundle=" + bundle);
            assertLocksInRedis(withBundles(app));
        }
    }

    /** Checks that the application's own client sees the document of a lock. */
    private static void assertLocksInMongoDb(App prepared) {
        assertLocksInMongoDb("fencelock", "locks", prepared);
    }

    private static void assertLocksInMongoDb(String database, String collection, App prepared) {
        String name = UUID.randomUUID().toString();
        try (App app = prepared.start()) {
            MongoCollection<Document> locks =
                    app.bean(MongoClient.class).getDatabase(database).getCollection(collection);
            assertEquals(0, locks.countDocuments(new Document("_id", name)));
            try (RustLock held = app.bean(Fencelock.class).acquire(name)) {
                assertEquals(1, locks.countDocuments(new Document("_id", name)));
            }
        }
    }

    @Test
    void anOwnMongoClientOfAReplicaSet() {
        String url = Database.serverUrl("mongodb").replaceAll("&fl\\.[^&]*", "");
        assertLocksInMongoDb(withBean(app("Mongo", MONGODB, "port=1"), MongoClient.class, MongoClients.create(url)));
    }

    @Test
    void aMongoDbUserWithAnOddPassword() {
        String url = Database.serverUrl("mongodb_standalone");
        String database = "t_" + UUID.randomUUID();
        // With a space in the password, the client of Spring Boot 4.1 can't log in itself.
        String password = PASSWORD.replace(" ", "");
        try (MongoClient admin = MongoClients.create(url)) {
            Document user = new Document("createUser", "sh@p").append("pwd", password);
            admin.getDatabase(database).runCommand(user.append("roles", Collections.emptyList()));
            String[] settings = {"host=127.0.0.1", "port=" + URI.create(url).getPort(), "database=" + database};
            App app = app("Mongo", MONGODB, settings);
            app.set(MONGODB + "username=sh@p", MONGODB + "password=" + password);
            assertLocksInMongoDb(database, "fencelock_locks", app);

            // This server accepts clients without credentials, so only a wrong password shows that they are sent.
            app = app("Mongo", MONGODB, settings).set(MONGODB + "username=sh@p", MONGODB + "password=wrong");
            try (App wrong = app.start()) {
                assertThrows(AuthFailedException.class, () -> wrong.bean(Fencelock.class).inspect("a"));
            }
            admin.getDatabase(database).runCommand(new Document("dropUser", "sh@p"));
        }
    }

    @Test
    void mongoDbWithAnSslBundle() throws Exception {
        assumeTrue(App.BOOT > 2, NO_BUNDLES);
        int mongod = servers.mongoDb("--tlsMode requireTLS --tlsCertificateKeyFile server.pem --tlsCAFile client.crt");
        assertLocksInMongoDb(withBundles(app("Mongo", MONGODB, "uri=mongodb://localhost:" + mongod, "ssl.bundle=jks")));
    }

    @Test
    void ownMongoSettingsWithAnSslContextStopTheStart() throws Exception {
        SSLContext context = SSLContext.getDefault();
        MongoClientSettings settings =
                MongoClientSettings.builder().applyToSslSettings(tls -> tls.enabled(true).context(context)).build();
        App app = withBean(app("Mongo", MONGODB), MongoClientSettings.class, settings);
        String message = startFailure(app).getMessage();
        assertTrue(message.contains("an SSLContext that may come from the bean"), message);
    }
}
