package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;

import dev.fencelock.Fencelock;
import dev.fencelock.LockInfo;
import java.time.Duration;
import java.util.UUID;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.test.support.AbstractExtensibleLockProviderIntegrationTest;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;

/** Runs ShedLock's own tests for lock providers. */
@Tag("slow")
class ShedLockTest extends AbstractExtensibleLockProviderIntegrationTest {
    private static final Fencelock CLIENT =
            Fencelock.connect(Database.serverUrl("redis") + "?fl.prefix=" + UUID.randomUUID());

    @AfterAll
    static void close() {
        CLIENT.close();
    }

    @Override
    protected ExtensibleLockProvider getLockProvider() {
        return new FencelockLockProvider(CLIENT);
    }

    @Override
    protected void assertUnlocked(String name) {
        assertEquals(LockInfo.State.FREE, CLIENT.inspect(name).state());
    }

    @Override
    protected void assertLocked(String name) {
        assertNotEquals(LockInfo.State.FREE, CLIENT.inspect(name).state());
    }

    /** Uses a longer time, because fencelock has a shortest ttl. */
    @Test
    @Override
    public void shouldTimeout() throws InterruptedException {
        doTestTimeout(Duration.ofMillis(300));
    }
}
