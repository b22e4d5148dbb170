package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.fencelock.Fencelock;
import dev.fencelock.LockLostException;
import dev.fencelock.LockTimeoutException;
import dev.fencelock.NamedLock;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import redis.clients.jedis.Jedis;

/** Tests that work keeps its lock after Redis has forgotten its lease. */
@Tag("slow")
class RestoredKeyTest {
    private OwnServers servers;
    private int port;
    private String url;

    static class Jobs {
        @Locked("job")
        public void run(Runnable body) {
            body.run();
        }
    }

    @BeforeEach
    void start(@TempDir Path folder) throws Exception {
        servers = new OwnServers(folder);
        port = servers.redis();
        url = "redis://127.0.0.1:" + port;
    }

    @AfterEach
    void stop() {
        servers.close();
    }

    private void flush() {
        try (Jedis redis = new Jedis("127.0.0.1", port)) {
            redis.flushAll();
            Race.await("the restored key", () -> redis.exists("fencelock:job"));
        }
    }

    private void enterAsRival(int seconds) {
        try (Fencelock rival = Fencelock.connect(url)) {
            rival.acquire("job", Duration.ofSeconds(seconds)).close();
        }
    }

    @Test
    void g1ARestoredKeyIsRenewedUntilTheMethodReturns() {
        try (App app = new App()
                .set("fencelock.url=" + url, "fencelock.ttl=3s")
                .beans(Jobs.class)
                .start()) {
            NamedLock lock = app.bean(Fencelock.class).lock("job");
            Runnable body = () -> {
                flush();
                Race.await("the loss", () -> !lock.isHeldByCurrentThread());
                assertThrows(LockTimeoutException.class, () -> enterAsRival(6));
            };
            assertThrows(LockLostException.class, () -> app.bean(Jobs.class).run(body));
            enterAsRival(1);
        }
    }

    @Test
    void g1AFailedExtensionLeavesTheRestoredKeyToShedLocksJob() {
        Duration atMost = Duration.ofSeconds(8);
        try (Fencelock client = Fencelock.connect(url)) {
            SimpleLock lock = new FencelockLockProvider(client)
                    .lock(new LockConfiguration(Instant.now(), "job", atMost, Duration.ZERO))
                    .orElseThrow();
            flush();
            assertTrue(lock.extend(atMost, Duration.ZERO).isEmpty());
            assertThrows(LockTimeoutException.class, () -> enterAsRival(1));
            enterAsRival(10);
        }
    }
}
