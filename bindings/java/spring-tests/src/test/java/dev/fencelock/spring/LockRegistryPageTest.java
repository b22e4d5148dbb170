package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.integration.redis.util.RedisLockRegistry;
import org.springframework.integration.redis.util.RedisLockRegistry.RedisLockType;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;
import org.springframework.integration.support.locks.LockRegistry;

/** Elects a leader with the {@code LockRegistry} bean of examples/java/jobs, next to an old instance. */
@Tag("slow")
class LockRegistryPageTest {
    private final String registryKey = UUID.randomUUID().toString();
    private final List<App> apps = new ArrayList<>();
    private final List<LockRegistryLeaderInitiator> candidates = new ArrayList<>();

    /** Returns the property that the example advises for a {@code registryKey}. */
    private static String prefixFor(String key) {
        return "fencelock.prefix=" + key + ":";
    }

    private App start(String prefix) {
        String url = Database.serverUrl("redis");
        App app = new App()
                .with(App.REDIS)
                .beans(OwnRegistry.class)
                .set(prefix, "spring.data.redis.url=" + url)
                .withoutUrl(url);
        apps.add(app);
        return app.start();
    }

    private LockRegistryLeaderInitiator campaign(LockRegistry registry) {
        LockRegistryLeaderInitiator candidate = new LockRegistryLeaderInitiator(registry);
        candidates.add(candidate);
        candidate.start();
        return candidate;
    }

    private void assertLeadInTurn(LockRegistry one, LockRegistry other) throws InterruptedException {
        LockRegistryLeaderInitiator first = campaign(one);
        Race.await("the first leader", first.getContext()::isLeader);
        LockRegistryLeaderInitiator second = campaign(other);
        Thread.sleep(2_000);
        assertTrue(first.getContext().isLeader());
        assertFalse(second.getContext().isLeader(), "two leaders");
        first.stop();
        Race.await("the second leader", second.getContext()::isLeader);
        second.stop();
    }

    @AfterEach
    void stop() {
        candidates.forEach(LockRegistryLeaderInitiator::destroy);
        apps.forEach(App::close);
    }

    @ParameterizedTest
    @EnumSource
    void g1WithTheOldRegistryKeyARolloutHasOneLeader(RedisLockType type) throws Exception {
        App app = start(prefixFor(registryKey));
        // If a stop interrupts the old leader's heartbeat, its key stays until it expires, by default for 60 s.
        RedisLockRegistry old = new RedisLockRegistry(app.bean(RedisConnectionFactory.class), registryKey, 15_000);
        old.setRedisLockType(type);
        try {
            assertLeadInTurn(old, app.bean(LockRegistry.class));
            assertLeadInTurn(app.bean(LockRegistry.class), old);
        } finally {
            old.destroy();
        }
    }

    @Test
    void eachServiceWithItsOwnPrefixGetsALeader() {
        campaign(start(prefixFor(registryKey + "-billing")).bean(LockRegistry.class));
        campaign(start(prefixFor(registryKey + "-shipping")).bean(LockRegistry.class));
        Race.await(
                "both leaders",
                () -> candidates.stream().allMatch(it -> it.getContext().isLeader()));
    }
}
