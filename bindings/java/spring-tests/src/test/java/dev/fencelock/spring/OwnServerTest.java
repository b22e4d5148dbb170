package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.mongodb.client.MongoClient;
import com.mongodb.client.MongoClients;
import com.mongodb.client.MongoCollection;
import dev.fencelock.AuthFailedException;
import dev.fencelock.Fencelock;
import dev.fencelock.RustLock;
import java.net.URI;
import java.nio.file.Path;
import java.util.List;
import java.util.UUID;
import java.util.stream.IntStream;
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
import org.springframework.data.redis.core.StringRedisTemplate;
import redis.clients.jedis.Jedis;

/** Tests that, without {@code fencelock.url}, the locks are in the server that the application uses. */
@Tag("slow")
class OwnServerTest {
    private static final String PASSWORD = "p@ss/ w+*%&?#";
    private static final String REDIS = "spring.data.redis.";
    private static final String MONGODB = App.BOOT == 4 ? "spring.mongodb." : "spring.data.mongodb.";

    @TempDir
    static Path folder;

    private static OwnServers servers;
    private static int port;

    @BeforeAll
    static void start() throws Exception {
        servers = new OwnServers(folder);
        port = servers.redis(
                "user default on \">" + PASSWORD + "\" >plain >a/b?c#d ~* &* +@all",
                "user shop on \">shop" + PASSWORD + "\" ~* &* +@all");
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

    /** Checks that the application's own template sees the key of a lock. */
    private static void assertLocksInRedis(App prepared) {
        String name = UUID.randomUUID().toString();
        try (App app = prepared.start();
                RustLock held = app.bean(Fencelock.class).acquire(name)) {
            assertTrue(app.bean(StringRedisTemplate.class).hasKey("fencelock:" + name));
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"lettuce", "jedis"})
    @ExtendWith(OutputCaptureExtension.class)
    void aUserWithAnOddPassword(String client, CapturedOutput output) {
        App app = redis("client-type=" + client, "port=" + port, "database=3");
        app.set(REDIS + "username=shop", REDIS + "password=shop" + PASSWORD);
        assertLocksInRedis(app.set("logging.level.dev.fencelock.spring=info"));
        assertTrue(output.getAll().contains("keeps its locks in redis://localhost:" + port + "/3, with the prefix"));
        assertFalse(output.getAll().contains("p%40ss"));
    }

    @Test
    void theLoginPropertiesNeedNoPercentEncoding() {
        App app = redis("port=" + port, "password=plain").set("fencelock.url=redis://127.0.0.1:" + port);
        assertLocksInRedis(app.set("fencelock.username=shop", "fencelock.password=shop" + PASSWORD));
    }

    @Test
    void aUrlWithOnlyAPassword() {
        assertLocksInRedis(redis("url=redis://plain@127.0.0.1:" + port));
    }

    /** The starter's error about an ambiguous URL gives this advice. */
    @Test
    void aUrlWithAPercentEncodedPassword() {
        assertLocksInRedis(redis("url=redis://:a%2Fb%3Fc%23d@127.0.0.1:" + port));
    }

    /** The versions of Spring Boot differ in the database that they choose here. */
    @ParameterizedTest
    @ValueSource(strings = {"lettuce", "jedis"})
    void aUrlAndAPropertyWithDifferentDatabases(String client) {
        assertLocksInRedis(redis("client-type=" + client, "url=redis://:plain@127.0.0.1:" + port + "/5", "database=6"));
    }

    @ParameterizedTest
    @ValueSource(strings = {"", "s&cret"})
    void sentinels(String password) throws Exception {
        int sentinel = servers.redis(
                "requirepass \"" + password + "\"",
                "sentinel monitor shop 127.0.0.1 " + port + " 1",
                "sentinel auth-pass shop plain");
        assertLocksInRedis(redis(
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

    /** Checks that the application's own client sees the document of a lock. */
    private static void assertLocksInMongoDb(App prepared) {
        assertLocksInMongoDb(prepared, "fencelock", "locks");
    }

    private static void assertLocksInMongoDb(App prepared, String database, String collection) {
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
    @ExtendWith(OutputCaptureExtension.class)
    void theUriOfAReplicaSet(CapturedOutput output) {
        String url = Database.serverUrl("mongodb").replaceAll("&fl\\.[^&]*", "");
        App app = app("Mongo", MONGODB, "uri=" + url + "&maxLifeTimeMS=9000");
        assertLocksInMongoDb(app.set("logging.level.dev.fencelock.spring=info"));
        assertTrue(output.getAll().contains("in the collection \"fencelock.locks\" (from Spring Boot's properties)"));
    }

    @Test
    void theCollectionNeedsNoUrl() {
        String url = Database.serverUrl("mongodb").replaceAll("&fl\\.[^&]*", "");
        App app = app("Mongo", MONGODB, "uri=" + url).set("fencelock.collection=shop.leases");
        assertLocksInMongoDb(app, "shop", "leases");
    }

    @Test
    void aMongoDbUserWithAnOddPassword() {
        String url = Database.serverUrl("mongodb_standalone");
        String database = "t_" + UUID.randomUUID();
        // With a space in the password, the client of Spring Boot 4.1 can't log in itself.
        String password = PASSWORD.replace(" ", "");
        try (MongoClient admin = MongoClients.create(url)) {
            Document user = new Document("createUser", "sh@p").append("pwd", password);
            admin.getDatabase(database).runCommand(user.append("roles", List.of()));
            String[] settings = {"host=127.0.0.1", "port=" + URI.create(url).getPort(), "database=" + database};
            App app = app("Mongo", MONGODB, settings);
            app.set(MONGODB + "username=sh@p", MONGODB + "password=" + password);
            assertLocksInMongoDb(app);

            // This server accepts clients without credentials, so only a wrong password shows that they are sent.
            app = app("Mongo", MONGODB, settings).set(MONGODB + "username=sh@p", MONGODB + "password=wrong");
            try (App wrong = app.start()) {
                assertThrows(
                        AuthFailedException.class,
                        () -> wrong.bean(Fencelock.class).inspect("a"));
            }
            admin.getDatabase(database).runCommand(new Document("dropUser", "sh@p"));
        }
    }
}
