package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;

/** Tests a {@code lockAll} whose names a program unlocks or force-releases one by one. */
class SeveralNamesTest extends TwoClients {
    private static final List<String> NAMES = List.of("a", "b", "c");

    private NamedLock openAll(String backend) {
        open(backend);
        return client.lockAll(NAMES);
    }

    private void forceOnAnotherThread(String name) {
        assertTrue(CompletableFuture.supplyAsync(() -> client.forceRelease(name), work -> new Thread(work).start())
                .join());
    }

    /** The model is Redisson's, which counts each name by itself. */
    @Test
    void g1NoOrderOfUnlocksFreesANameThatStillHasACount() {
        NamedLock all = openAll("memory");
        for (int seed = 0; seed < 200; seed++) {
            Random random = new Random(seed * 7919L);
            Map<String, Integer> counts = new TreeMap<>(Map.of("a", 1, "b", 1, "c", 1));
            List<String> steps = new ArrayList<>();
            all.lock();
            while (!counts.isEmpty()) {
                List<String> some = counts.keySet().stream()
                        .filter(name -> random.nextBoolean())
                        .toList();
                if (some.isEmpty()) {
                    continue;
                }
                int change = steps.size() < 8 && random.nextInt(3) == 0 ? 1 : -1;
                steps.add(change + " " + some);
                if (change > 0) {
                    client.lockAll(some).lock();
                } else {
                    client.lockAll(some).unlock();
                }
                some.forEach(name -> counts.compute(name, (key, count) -> count + change == 0 ? null : count + change));
                for (String name : NAMES) {
                    assertEquals(counts.getOrDefault(name, 0), client.lock(name).holdCount(), steps::toString);
                    assertEquals(!counts.isEmpty(), other.lock(name).isLocked(), steps::toString);
                }
            }
        }
    }

    @Test
    void g1AStrayUnlockLeavesTheOtherNamesToTheirBlock() {
        try (RustLock held = openAll("memory").acquire()) {
            client.lock("a").unlock();
            assertThrows(IllegalMonitorStateException.class, client.lock("a")::unlock);
            held.check();
            assertFalse(other.lock("b").tryLock());
        }
        assertEquals(List.of(), other.list());
    }

    @Test
    void anUnlockTooManyStillFreesTheOtherNames() {
        NamedLock all = openAll("memory");
        all.lock();
        client.lock("a").unlock();
        assertThrows(IllegalMonitorStateException.class, all::unlock);
        assertEquals(List.of(), other.list());
    }

    @Test
    void eachUnlockOfALostLockReportsTheLoss() {
        NamedLock all = openAll("memory");
        all.lock();
        other.forceRelease("b");
        assertThrows(LockLostException.class, all::renew);
        for (String name : NAMES) {
            assertThrows(LockLostException.class, client.lock(name)::unlock);
        }
        assertThrows(IllegalMonitorStateException.class, all::unlock);
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#backends")
    void g1AThreadDoesNotReenterAfterItsOwnForcedRelease(String backend) throws Exception {
        NamedLock all = openAll(backend);
        all.lock();
        assertTrue(client.forceRelease("b"));
        try (RustLock rival = other.acquire("b")) {
            assertFalse(all.tryLock());
        }
        all.lock();
        assertFalse(other.lock("b").tryLock());
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#backends")
    void g1AThreadDoesNotReenterAfterAnotherThreadsForcedRelease(String backend) {
        openAll(backend).lock();
        forceOnAnotherThread("b");
        try (RustLock rival = other.acquire("b")) {
            assertThrows(LockLostException.class, client.lock("b")::acquire);
            assertFalse(client.lock("b").tryLock());
        }
    }

    @Test
    void aNestedCallOfTheStarterJoinsNoForcedLease() {
        openAll("redis").lock();
        assertTrue(client.forceRelease("b"));
        assertEquals(0, Reentry.depth(client.lock("b")));
    }

    @Test
    void g1TheOtherNamesOfALostLeaseStayLockedUntilItsThreadAsksAgain() throws Exception {
        open("memory");
        NamedLock all = client.lockAll(NAMES, LockOptions.defaults().ttl(Duration.ofHours(1)));
        all.lock();
        assertTrue(client.forceRelease("b"));
        assertFalse(other.lock("a").tryLock(200, TimeUnit.MILLISECONDS));
        assertTrue(all.tryLock(60, TimeUnit.SECONDS));
        all.unlock();
        assertThrows(LockLostException.class, all::unlock);
    }
}
