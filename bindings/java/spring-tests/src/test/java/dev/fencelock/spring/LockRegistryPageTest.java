package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.util.UUID;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.integration.redis.util.RedisLockRegistry;
import org.springframework.integration.redis.util.RedisLockRegistry.RedisLockType;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;
import org.springframework.integration.support.locks.LockRegistry;

/** Elects a leader with the {@code LockRegistry} bean of jobs.md, next to an old instance. */
@Tag("slow")
class LockRegistryPageTest {
    private static final Pattern ADVICE = Pattern.compile("`(fencelock\\.prefix=\\S*)` for `(\\w+)`");

    private final String registryKey = UUID.randomUUID().toString();

    /** Returns the property that the page gives for a {@code registryKey}. */
    private static String prefixFor(String key) throws IOException {
        Matcher advice = ADVICE.matcher(DocsTest.read("../../../core/docs/jobs.md"));
        assertTrue(advice.find(), "the page no longer names a prefix");
        return advice.group(1).replace(advice.group(2), key);
    }

    private static App start(String prefix) {
        String url = Database.serverUrl("redis");
        return new App()
                .with(App.REDIS)
                .beans(OwnRegistry.class)
                .set(prefix, (App.BOOT == 2 ? "spring.redis.url=" : "spring.data.redis.url=") + url)
                .withoutUrl(url)
                .start();
    }

    /** Returns whether the second candidate leads alongside the first. It must lead once the first has stopped. */
    private static boolean bothLead(LockRegistry one, LockRegistry other) throws InterruptedException {
        LockRegistryLeaderInitiator first = new LockRegistryLeaderInitiator(one);
        LockRegistryLeaderInitiator second = new LockRegistryLeaderInitiator(other);
        try {
            first.start();
            Race.await("the first leader", first.getContext()::isLeader);
            second.start();
            Thread.sleep(2_000);
            assertTrue(first.getContext().isLeader());
            boolean hasTwo = second.getContext().isLeader();
            first.stop();
            Race.await("the second leader", second.getContext()::isLeader);
            return hasTwo;
        } finally {
            first.destroy();
            second.destroy();
        }
    }

    @ParameterizedTest
    @EnumSource
    void g1WithTheOldRegistryKeyARolloutHasOneLeader(RedisLockType type) throws Exception {
        try (App app = start(prefixFor(registryKey))) {
            RedisLockRegistry old = new RedisLockRegistry(app.bean(RedisConnectionFactory.class), registryKey);
            old.setRedisLockType(type);
            try {
                assertFalse(bothLead(old, app.bean(LockRegistry.class)));
                assertFalse(bothLead(app.bean(LockRegistry.class), old));
            } finally {
                old.destroy();
            }
        }
    }

    @Test
    void eachServiceWithItsOwnPrefixGetsALeader() throws Exception {
        try (App billing = start(prefixFor(registryKey));
                App shipping = start(prefixFor(registryKey + "-shipping"))) {
            assertTrue(bothLead(billing.bean(LockRegistry.class), shipping.bean(LockRegistry.class)));
        }
    }
}
