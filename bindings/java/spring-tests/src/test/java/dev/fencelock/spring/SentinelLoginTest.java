package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.fencelock.AuthFailedException;
import dev.fencelock.Fencelock;
import dev.fencelock.InvalidArgumentException;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.UUID;
import net.javacrumbs.shedlock.core.LockConfiguration;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.test.util.ReflectionTestUtils;
import redis.clients.jedis.Jedis;

/** Tests the login at the sentinels, which the starter takes from Spring Boot's properties. */
@Tag("slow")
class SentinelLoginTest {
    private static final String PASSWORD = "shared";
    private static final String REDIS = "spring.data.redis.";

    @TempDir
    static Path folder;

    private static OwnServers servers;
    private static int primary;

    static class Shop {
        @Locked("order")
        public void order() {}
    }

    @BeforeAll
    static void start() throws Exception {
        servers = new OwnServers(folder);
        primary = servers.redis("requirepass " + PASSWORD);
    }

    @AfterAll
    static void stop() {
        servers.close();
    }

    /** Starts a sentinel with this password, and returns its address. */
    private static String sentinel(String password) throws Exception {
        String monitor = "sentinel monitor shop 127.0.0.1 " + primary + " 1";
        return "127.0.0.1:"
                + servers.redis("requirepass \"" + password + "\"", monitor, "sentinel auth-pass shop " + PASSWORD);
    }

    /** Prepares an application that only has Redis's password. */
    private static App app(String sentinel) {
        return new App()
                .with(App.REDIS)
                .set("fencelock.url", REDIS + "password=" + PASSWORD)
                .set(REDIS + "sentinel.master=shop", REDIS + "sentinel.nodes=" + sentinel);
    }

    private static void assertNamesProperties(String message) {
        assertTrue(message.contains(REDIS + "sentinel.username"), message);
        assertTrue(message.contains(REDIS + "sentinel.password"), message);
    }

    @ParameterizedTest
    @ValueSource(strings = {PASSWORD, ""})
    void sentinelsWithRedisPasswordOrWithoutAnyNeedNoProperty(String password) throws Exception {
        String name = UUID.randomUUID().toString();
        try (App app = app(sentinel(password)).start();
                Jedis redis = new Jedis("127.0.0.1", primary)) {
            redis.auth(PASSWORD);
            assertTrue(app.bean(Locks.class).call(name, () -> redis.exists("fencelock:" + name)));
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"", "wrong"})
    void aRejectedLoginNamesTheProperties(String property) throws Exception {
        App prepared = app(sentinel("another")).set(REDIS + "sentinel.password=" + property);
        try (App app = prepared.beans(Shop.class).start()) {
            LockConfiguration job = new LockConfiguration(Instant.now(), "job", Duration.ofMinutes(1), Duration.ZERO);
            Runnable[] calls = {
                app.bean(Shop.class)::order,
                app.bean(Fencelock.class).lock("order")::lock,
                () -> app.bean(Locks.class).run("order", () -> {}),
                () -> new FencelockLockProvider(app.bean(Fencelock.class)).lock(job)
            };
            for (Runnable call : calls) {
                assertNamesProperties(
                        assertThrows(AuthFailedException.class, call::run).getMessage());
            }
            Object indicator = app.context().getBean("fencelockHealthIndicator");
            assertNamesProperties(String.valueOf(ReflectionTestUtils.<Object>invokeMethod(indicator, "health")));
        }
    }

    @Test
    void aUserWithoutAPasswordFailsTheStartup() throws Exception {
        App app = app(sentinel("another")).set(REDIS + "sentinel.username=discovery");
        Throwable error = NestedExceptionUtils.getMostSpecificCause(assertThrows(RuntimeException.class, app::start));
        assertEquals(InvalidArgumentException.class, error.getClass());
        assertNamesProperties(error.getMessage());
    }
}
