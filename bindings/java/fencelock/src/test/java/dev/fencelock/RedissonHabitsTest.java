package dev.fencelock;

import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.URI;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;

/** Tests the calls that code for Redisson makes. */
class RedissonHabitsTest extends TwoClients {
    private long hoursLeft() {
        return other.inspect("a").ttlLeft().plusMinutes(30).toHours();
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#backends")
    void isLockedSeesAnyHolderAndIgnoresInterrupts(String backend) throws Exception {
        NamedLock lock = open(backend);
        assertFalse(lock.isLocked());
        try (RustLock reader = other.lock("a", LockOptions.defaults().shared()).acquire()) {
            Thread.currentThread().interrupt();
            assertTrue(lock.isLocked());
            assertTrue(Thread.interrupted());
            assertTrue(client.lockAll(List.of("0", "a")).isLocked());
        }
        assertFalse(lock.isLocked());
    }

    /** After {@code if (isLocked() && isHeldByCurrentThread()) unlock()}, the next run needs a new lease. */
    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#promptBackends")
    void g1IsLockedNoticesALossBeforeTheWatchdog(String backend) {
        NamedLock lock = open(backend);
        lock.lock();
        other.forceRelease("a");
        assertFalse(lock.isLocked());
        lock.lock();
        assertFalse(other.lock("a").tryLock());

        other.forceRelease("a");
        other.lock("a").lock();
        assertTrue(lock.isLocked());
        assertFalse(lock.isHeldByCurrentThread());
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#backends")
    @Tag("slow")
    void aLeaseTimeExpiresWithoutAnUnlock(String backend) throws Exception {
        NamedLock lock = open(backend);
        for (int run = 0; run < 2; run++) {
            assertTrue(lock.tryLock(20, 1, SECONDS));
            other.lock("a").acquire(Support.HANG_TIMEOUT).close();
        }
        assertThrows(LockLostException.class, lock::unlock);
    }

    @Test
    @Tag("slow")
    void anOutageDoesNotKeepTheHolderFromItsGuardedUnlock() throws Exception {
        try (RedisServer server = new RedisServer()) {
            client = Fencelock.connect(server.url);
            other = Fencelock.connect(server.url);
            NamedLock lock = client.lock("a", LockOptions.defaults().ttl(Duration.ofHours(1)));
            lock.lock();
            server.freeze();
            assertTrue(lock.isLocked());
            assertThrows(UnavailableException.class, other.lock("a")::isLocked);
            server.thaw();
            lock.unlock();
        }
    }

    @Test
    @Tag("slow")
    void theEndOfALeaseTimeLogsNoWarning() throws Exception {
        open("memory");
        List<String> lines = new CopyOnWriteArrayList<>();
        Native.LOG.setFilter(line -> lines.add(line.getMessage()));
        try {
            NamedLock quiet = client.lock("quiet");
            NamedLock loud = client.lock(
                    "loud", LockOptions.defaults().ttl(Duration.ofMillis(100)).renew(false));
            assertTrue(quiet.tryLock(20, 1, SECONDS));
            quiet.lost().get(20, SECONDS);
            loud.lock();
            Support.awaitTrue(() -> lines.toString().contains("loud"));
            assertFalse(lines.toString().contains("quiet"));
        } finally {
            Native.LOG.setFilter(null);
        }
    }

    @Test
    void aNestedLeaseTimeExtendsAFixedLockAndNeverShortensIt() throws Exception {
        NamedLock lock = open("memory");
        assertTrue(lock.tryLock(0, 3600, SECONDS));
        assertEquals(1, hoursLeft());
        assertFalse(other.lock("a").tryLock(10, 60_000, MILLISECONDS));
        assertTrue(lock.tryLock(0, 7200, SECONDS));
        assertTrue(lock.tryLock(0, 1, SECONDS));
        assertEquals(2, hoursLeft());
        assertEquals(3, lock.holdCount());
    }

    @Test
    void onlyAPositiveLeaseTimeTurnsTheWatchdogOff() throws Exception {
        open("memory");
        NamedLock lock = client.lock("a", LockOptions.defaults().renew(false));
        for (long leaseTime : new long[] {-1, 0, 60}) {
            assertTrue(lock.tryLock(0, leaseTime, SECONDS));
            assertEquals(leaseTime > 0, client.holdRegistry.lease(lock.scope).fixed);
            lock.unlock();
        }
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#backends")
    void g1AThreadTakesANewLeaseAfterItsOwnForcedRelease(String backend) {
        NamedLock lock = open(backend);
        lock.lock();
        assertTrue(client.forceRelease("a"));
        lock.lock();
        assertFalse(other.lock("a").tryLock());

        Thread.currentThread().interrupt();
        assertTrue(client.forceRelease("a"));
        assertTrue(Thread.interrupted());
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#backends")
    void g1AThreadDoesNotReenterALeaseThatAnotherThreadForced(String backend) {
        NamedLock lock = open(backend);
        lock.lock();
        assertTrue(CompletableFuture.supplyAsync(() -> client.forceRelease("a"), work -> new Thread(work).start())
                .join());
        assertThrows(LockLostException.class, lock::lock);
        lock.lock();
        assertFalse(other.lock("a").tryLock());
    }

    @Test
    void aLeaseTimeWorksBelowAMaxHold() throws Exception {
        open("memory");
        assertTrue(client.lock("a", LockOptions.defaults().maxHold(Duration.ofHours(2)))
                .tryLock(0, 3600, SECONDS));
        assertEquals(1, hoursLeft());
    }

    @Test
    void eachModeCountsOnlyTheHoldsThatItCanUnlock() {
        NamedLock write = open("memory");
        NamedLock read = client.lock("a", LockOptions.defaults().shared());
        // A guard leaves this lost hold behind.
        read.lock();
        other.forceRelease("a");
        assertFalse(read.isLocked());

        write.lock();
        assertFalse(read.isHeldByCurrentThread());
        read.lock();
        assertEquals(List.of(1, 1), List.of(read.holdCount(), write.holdCount()));
        write.unlock();
        assertFalse(write.isHeldByCurrentThread());
        assertTrue(read.isHeldByCurrentThread());
    }

    /** Is slow, because a quorum only waits briefly for its last server. */
    @Test
    @Tag("slow")
    void isLockedBelievesItsRenewalAfterAServerOfAQuorumHasLostItsData() throws Exception {
        try (RedisServer first = new RedisServer();
                RedisServer second = new RedisServer();
                RedisServer third = new RedisServer()) {
            String hosts = Stream.of(first, second, third)
                    .map(server -> URI.create(server.url).getAuthority())
                    .collect(Collectors.joining(","));
            try (Fencelock quorum = Fencelock.connect("redis-quorum://" + hosts + "/")) {
                NamedLock lock = quorum.lock("a");
                RedisServer.command(first.url, "SET", "fencelock:a", "theirs");
                lock.lock();
                RedisServer.command(first.url, "DEL", "fencelock:a");
                RedisServer.command(second.url, "FLUSHALL");
                assertTrue(lock.isLocked());
                lock.unlock();
            }
        }
    }

    @Test
    void isLockedNeedsNoServerForANameThatItsClientHolds() {
        NamedLock write = open("memory");
        NamedLock permits = client.lock("b", LockOptions.defaults().limit(2));
        client.lock("a", LockOptions.defaults().shared()).lock();
        RustLock permit = permits.acquire();
        client.close();
        assertTrue(write.isLocked() && permits.isLocked());
        permit.close();
        assertThrows(ClosedException.class, permits::isLocked);
    }

    @Test
    void g10InvalidTimesChangeNothing() {
        NamedLock lock = open("memory");
        lock.lock();
        for (long millis : new long[] {99, Long.MAX_VALUE}) {
            assertThrows(InvalidArgumentException.class, () -> lock.tryLock(0, millis, MILLISECONDS));
            assertThrows(InvalidArgumentException.class, () -> lock.renew(Duration.ofMillis(millis)));
        }
        assertThrows(InvalidArgumentException.class, () -> lock.renew(Duration.ofMillis(-1)));
        assertThrows(NullPointerException.class, () -> lock.renew(null));
        assertEquals(1, lock.holdCount());
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.LockTest#withoutSessions")
    void renewExtendsByAChosenTime(String backend) {
        open(backend);
        NamedLock lock = client.lock("a", LockOptions.defaults().renew(false));
        try (RustLock held = lock.acquire()) {
            held.renew(Duration.ofHours(1));
            assertEquals(1, hoursLeft());
            lock.renew(Duration.ofHours(2));
            assertEquals(2, hoursLeft());
        }
    }
}
