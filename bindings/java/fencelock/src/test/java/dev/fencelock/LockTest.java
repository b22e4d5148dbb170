package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.ReadWriteLock;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;

/** Tests the contract of {@code java.util.concurrent.locks.Lock} on every backend. */
class LockTest extends TwoClients {
    private static final Duration SHORT_TIME = Duration.ofMillis(100);

    private static Support.Threads thread(Support.ThrowingRunnable work) {
        Support.Threads threads = new Support.Threads();
        threads.start(work);
        return threads;
    }

    private void assertFree() throws Exception {
        Support.awaitFree(client, "a");
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#backends")
    void g1LockExcludesOtherThreadsAndClients(String backend) throws Exception {
        NamedLock lock = open(backend);
        lock.lock();
        assertTrue(lock.isHeldByCurrentThread());
        assertFalse(other.lock("a").tryLock());
        thread(() -> {
                    assertFalse(lock.tryLock());
                    assertFalse(lock.isHeldByCurrentThread());
                    assertEquals(0, lock.holdCount());
                    assertThrows(IllegalMonitorStateException.class, lock::token);
                    assertThrows(IllegalMonitorStateException.class, lock::check);
                    assertThrows(IllegalMonitorStateException.class, lock::lost);
                    assertThrows(IllegalMonitorStateException.class, lock::unlock);
                })
                .join(Support.HANG_TIMEOUT);
        lock.unlock();
        assertFalse(lock.isHeldByCurrentThread());
        assertFree();
        assertThrows(IllegalMonitorStateException.class, lock::unlock);
    }

    /** In a fork-join pool, {@code join} could run the rival on the holder's thread. */
    @Test
    void g1ATaskOfAPlainExecutorExcludesOthersWhileItJoins() throws Exception {
        NamedLock lock = open("memory");
        ExecutorService pool = Executors.newFixedThreadPool(2);
        Callable<Boolean> admitsRival = () -> {
            try (RustLock held = lock.acquire()) {
                return CompletableFuture.supplyAsync(lock::tryLock, pool).join();
            }
        };
        try {
            assertFalse(pool.submit(admitsRival).get());
        } finally {
            pool.shutdown();
        }
    }

    /** The leases of a turn share an owner id. A busy machine can miss a turn, so the test retries. */
    @Test
    void g5ALockTakesTurnsByDefault() throws Exception {
        NamedLock lock = open("redis");
        Support.awaitTrue(() -> {
            RustLock first = lock.acquireAsync().get();
            String owner = first.owner();
            CompletableFuture<RustLock> waiter = lock.acquireAsync();
            Support.awaitQueued(client, "a", 1);
            first.close();
            try (RustLock second = waiter.get()) {
                return second.owner().equals(owner);
            }
        });
    }

    @Test
    void lockThrowsAfterTheTimeoutOfTheLock() throws Exception {
        open("memory").lock();
        NamedLock limited = other.lock("a", LockOptions.defaults().timeout(SHORT_TIME));
        assertThrows(LockTimeoutException.class, limited::lock);
        assertThrows(LockTimeoutException.class, limited::lockInterruptibly);
        assertFalse(limited.tryLock());
        assertEquals(0, limited.holdCount());
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#backends")
    void g3TokensRise(String backend) {
        NamedLock lock = open(backend);
        lock.lock();
        long first = lock.token();
        lock.unlock();
        try (RustLock held = other.lock("a").acquire()) {
            assertTrue(Long.compareUnsigned(held.token(), first) > 0);
        }
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#backends")
    void aThreadReentersThroughAnyObjectOfTheSameName(String backend) throws Exception {
        NamedLock lock = open(backend);
        NamedLock twin = client.lock("a", LockOptions.defaults().ttl(Duration.ofSeconds(5)));
        lock.lock();
        twin.lockInterruptibly();
        assertTrue(lock.tryLock());
        assertTrue(twin.tryLock(0, TimeUnit.SECONDS));
        RustLock fifth = lock.acquire(SHORT_TIME);
        assertEquals(5, twin.holdCount());
        assertEquals(lock.token(), twin.token());
        assertEquals(lock.token(), fifth.token());
        fifth.close();
        fifth.close();
        for (int left = 4; left > 0; left--) {
            assertEquals(left, lock.holdCount());
            assertEquals(LockInfo.State.HELD, other.inspect("a").state());
            (left % 2 == 0 ? lock : twin).unlock();
        }
        assertEquals(0, lock.holdCount());
        assertFree();
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#backends")
    void lockIgnoresInterruptsAndRestoresTheFlag(String backend) throws Exception {
        NamedLock lock = open(backend);
        RustLock lease = other.lock("a").acquire();
        Support.Threads threads = new Support.Threads();
        Thread waiter = threads.start(() -> {
            lock.lock();
            assertTrue(Thread.currentThread().isInterrupted());
            lock.unlock();
            assertTrue(Thread.currentThread().isInterrupted());
        });
        Support.awaitQueued(other, "a", 1);
        waiter.interrupt();
        waiter.interrupt();
        // The thread is still in the queue, and gets the lock after the release.
        assertEquals(1, other.inspect("a").queue().size());
        lease.release();
        threads.join(Support.HANG_TIMEOUT);
        assertFree();
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#backends")
    void g7InterruptedWaitsEndAndLeaveNothing(String backend) throws Exception {
        NamedLock lock = open(backend);
        try (RustLock lease = other.lock("a").acquire()) {
            for (Support.ThrowingRunnable wait : new Support.ThrowingRunnable[] {
                lock::lockInterruptibly,
                () -> lock.tryLock(1, TimeUnit.HOURS),
                () -> {
                    assertThrows(CancelledException.class, lock::acquire);
                    assertTrue(Thread.interrupted());
                    throw new InterruptedException();
                }
            }) {
                Support.Threads threads = new Support.Threads();
                Thread waiter = threads.start(() -> {
                    assertThrows(InterruptedException.class, wait::run);
                    assertFalse(Thread.currentThread().isInterrupted());
                    assertEquals(0, lock.holdCount());
                });
                Support.awaitQueued(other, "a", 1);
                long start = System.nanoTime();
                waiter.interrupt();
                threads.join(Support.HANG_TIMEOUT);
                Support.assertWithin(Duration.ofMillis(50), Support.since(start));
                Support.awaitQueued(other, "a", 0);
            }
            assertTrue(lease.isHeld());
        }
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#backends")
    void anInterruptBeforeTheCallIsNoticed(String backend) throws Exception {
        NamedLock lock = open(backend);
        for (Support.ThrowingRunnable take :
                new Support.ThrowingRunnable[] {lock::lockInterruptibly, () -> lock.tryLock(1, TimeUnit.SECONDS)}) {
            Thread.currentThread().interrupt();
            assertThrows(InterruptedException.class, take::run);
            assertFalse(Thread.interrupted());
        }
        Thread.currentThread().interrupt();
        assertThrows(CancelledException.class, lock::acquire);
        assertTrue(Thread.interrupted());
        assertFree();
        Thread.currentThread().interrupt();
        lock.lock();
        assertTrue(Thread.interrupted());
        Thread.currentThread().interrupt();
        lock.unlock();
        assertTrue(Thread.interrupted());
        Thread.currentThread().interrupt();
        assertTrue(lock.tryLock());
        lock.unlock();
        assertTrue(Thread.interrupted());
        assertFree();
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#backends")
    void timedTryLockRespectsItsTimeout(String backend) throws Exception {
        NamedLock lock = open(backend);
        assertTrue(lock.tryLock(Long.MIN_VALUE, TimeUnit.NANOSECONDS));
        lock.unlock();
        assertTrue(lock.tryLock(Long.MAX_VALUE, TimeUnit.DAYS), "above the maximum = clamped");
        thread(() -> {
                    assertFalse(lock.tryLock(0, TimeUnit.SECONDS));
                    assertFalse(lock.tryLock(-5, TimeUnit.SECONDS));
                    long start = System.nanoTime();
                    assertFalse(lock.tryLock(100, TimeUnit.MILLISECONDS));
                    assertTrue(Support.since(start).compareTo(SHORT_TIME) >= 0);
                    Support.assertWithin(Duration.ofMillis(150), Support.since(start));
                    assertThrows(LockTimeoutException.class, () -> lock.acquire(SHORT_TIME));
                })
                .join(Support.HANG_TIMEOUT);
        Support.Threads waiter = thread(() -> assertTrue(lock.tryLock(20, TimeUnit.SECONDS)));
        Support.awaitQueued(other, "a", 1);
        lock.unlock();
        waiter.join(Support.HANG_TIMEOUT);
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#backends")
    void conditionsAreNotSupported(String backend) {
        NamedLock lock = open(backend);
        assertThrows(UnsupportedOperationException.class, lock::newCondition);
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#backends")
    void closeReleasesItsOwnHoldOnce(String backend) throws Exception {
        NamedLock lock = open(backend);
        try (RustLock outer = lock.acquire()) {
            RustLock inner = lock.tryAcquire().orElseThrow();
            assertEquals(2, lock.holdCount());
            thread(() -> {
                        inner.close();
                        inner.close();
                        inner.release();
                    })
                    .join(Support.HANG_TIMEOUT);
            assertEquals(1, lock.holdCount());
            assertFalse(inner.isHeld());
            assertFalse(inner.isLost());
            assertEquals(Duration.ZERO, inner.remaining());
            assertThrows(LockLostException.class, inner::check);
            assertThrows(LockLostException.class, inner::renew);
            outer.check();
            outer.release();
            assertEquals(0, lock.holdCount());
            assertFree();
        }
        RustLock first = lock.acquire();
        first.close();
        RustLock second = lock.acquire();
        first.close();
        assertTrue(second.isHeld());
        assertTrue(Long.compareUnsigned(second.token(), first.token()) > 0);
        second.close();
        assertFree();
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#backends")
    void unlockPairsWithLockAndCloseWithAcquire(String backend) throws Exception {
        NamedLock lock = open(backend);
        try (RustLock held = lock.acquire()) {
            lock.lock();
            lock.unlock();
            held.check();
            assertEquals(1, lock.holdCount());
        }
        assertFree();

        lock.lock();
        RustLock held = lock.acquire();
        lock.unlock();
        assertTrue(lock.isHeldByCurrentThread());
        held.close();
        assertFree();

        RustLock alone = lock.acquire();
        lock.unlock();
        assertFree();
        assertThrows(IllegalMonitorStateException.class, lock::unlock);
        alone.close();
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#promptBackends")
    void closingTheClientIsNotALoss(String backend) throws Exception {
        NamedLock lock = open(backend);
        try (RustLock outer = lock.acquire();
                RustLock inner = lock.acquire()) {
            assertEquals(outer.token(), inner.token());
            client.close();
        }
        Support.awaitFree(other, "a");
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#backends")
    void g10ATimeoutIsValidatedOnReentryToo(String backend) {
        NamedLock lock = open(backend);
        lock.lock();
        Duration negative = Duration.ofMillis(-1);
        assertThrows(InvalidArgumentException.class, () -> lock.acquire(negative));
        assertEquals(1, lock.holdCount());
        lock.unlock();
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#promptBackends")
    void aLostLockThrowsLockLost(String backend) throws Exception {
        NamedLock lock = open(backend);
        lock.lock();
        RustLock again = lock.acquire();
        CompletableFuture<Void> lost = lock.lost();
        assertSame(lost, again.lost());
        assertTrue(other.forceRelease("a"));
        // The watchdog would notice the loss at its next renewal, after a third of the ttl. This
        // request is faster.
        assertThrows(LockLostException.class, lock::renew);
        lost.get(20, TimeUnit.SECONDS);
        assertFalse(lock.isHeldByCurrentThread());
        assertEquals(0, lock.holdCount());
        assertThrows(LockLostException.class, lock::check);
        assertThrows(LockLostException.class, again::close);
        assertThrows(LockLostException.class, lock::unlock);
        assertThrows(IllegalMonitorStateException.class, lock::unlock);
        lock.lock();
        lock.unlock();
    }

    /** A fixed lock can limit a job to one run per minute, without an unlock. */
    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#backends")
    @Tag("slow")
    void aThreadCanReacquireAnExpiredFixedLock(String backend) throws Exception {
        open(backend);
        Duration ttl = Duration.ofMillis(300);
        NamedLock lock = client.lock("a", LockOptions.defaults().ttl(ttl).renew(false));
        long last = 0;
        for (Support.ThrowingRunnable attempt : new Support.ThrowingRunnable[] {
            () -> assertTrue(lock.tryLock(20, TimeUnit.SECONDS)),
            lock::lock,
            () -> Support.awaitTrue(() -> retryUntilReply(lock::tryLock)),
            lock::acquire,
            () -> Support.awaitTrue(
                    () -> retryUntilReply(() -> lock.tryAcquire().isPresent()))
        }) {
            attempt.run();
            assertEquals(1, lock.holdCount());
            assertTrue(Long.compareUnsigned(lock.token(), last) > 0);
            last = lock.token();
            lock.lost().get(20, TimeUnit.SECONDS);
        }
        assertThrows(LockLostException.class, lock::unlock);
        lock.lock();
        lock.unlock();
        assertFree();
    }

    /** A single attempt waits no longer than its ttl, and a busy server may need more time. */
    private static boolean retryUntilReply(Callable<Boolean> attempt) throws Exception {
        try {
            return attempt.call();
        } catch (UnavailableException late) {
            return false;
        }
    }

    /** ZooKeeper is left out, because its session also limits {@code remaining}. */
    static List<String> withoutSessions() {
        return Support.promptBackends().stream()
                .filter(name -> !name.equals("zookeeper"))
                .toList();
    }

    @ParameterizedTest
    @MethodSource("withoutSessions")
    void renewExtendsAFixedLock(String backend) throws Exception {
        open(backend);
        Duration ttl = Duration.ofSeconds(20);
        NamedLock lock = client.lock("a", LockOptions.defaults().ttl(ttl).renew(false));
        assertThrows(IllegalMonitorStateException.class, lock::renew);
        try (RustLock held = lock.acquire()) {
            for (Support.ThrowingRunnable renew : new Support.ThrowingRunnable[] {held::renew, lock::renew}) {
                Thread.sleep(200);
                long before = System.nanoTime() + held.remaining().toNanos();
                renew.run();
                assertTrue(held.remaining().toNanos() + System.nanoTime() > before);
            }
        }
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#promptBackends")
    void aBodyThatFailsOnALostLockGetsTheLossAsSuppressed(String backend) {
        NamedLock lock = open(backend);
        IllegalStateException body = assertThrows(IllegalStateException.class, () -> {
            try (RustLock held = lock.acquire()) {
                other.forceRelease("a");
                assertThrows(LockLostException.class, held::renew);
                throw new IllegalStateException("the body's");
            }
        });
        assertEquals(LockLostException.class, body.getSuppressed()[0].getClass());
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#backends")
    void g7FuturesCancelTheirAcquire(String backend) throws Exception {
        NamedLock lock = open(backend);
        RustLock lease = lock.acquireAsync().get(20, TimeUnit.SECONDS);
        assertFalse(lock.isHeldByCurrentThread(), "it belongs to no thread");
        CompletableFuture<Void> lost = lease.lost();
        CompletableFuture<RustLock> cancelled = lock.acquireAsync();
        CompletableFuture<RustLock> timed = lock.acquireAsync(Duration.ofMinutes(1));
        CompletableFuture<RustLock> behind = lock.acquireAsync();
        AtomicReference<Thread> ranOn = new AtomicReference<>();
        CountDownLatch never = new CountDownLatch(1);
        behind.thenAccept(ignored -> {
            ranOn.set(Thread.currentThread());
            try {
                never.await();
            } catch (InterruptedException e) {
                throw new IllegalStateException(e);
            }
        });
        behind.thenAccept(ignored -> {
            throw new IllegalStateException("a callback that throws");
        });
        Support.awaitQueued(client, "a", 3);
        assertTrue(cancelled.cancel(true));
        timed.orTimeout(1, TimeUnit.MILLISECONDS);
        Support.awaitTrue(timed::isCompletedExceptionally);
        Support.awaitQueued(client, "a", 1);
        lease.releaseAsync().get(20, TimeUnit.SECONDS);
        // Calling {@code get()} too early would run the callback on this thread.
        Support.awaitTrue(() -> ranOn.get() != null);
        RustLock next = behind.get();
        // The blocked callback doesn't delay other results.
        assertThrows(CancellationException.class, () -> lost.get(20, TimeUnit.SECONDS));
        next.release();
        lock.acquire(Support.HANG_TIMEOUT).release();
        never.countDown();
        assertFree();
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#backends")
    void g1ReadersShareAndAWriterExcludesThem(String backend) throws Exception {
        open(backend);
        ReadWriteLock ours = client.readWriteLock("a");
        ReadWriteLock theirs = other.readWriteLock("a");
        ours.readLock().lock();
        assertTrue(theirs.readLock().tryLock());
        theirs.readLock().unlock();
        assertFalse(theirs.writeLock().tryLock());
        // A thread that reads can't become the writer, and gets an error.
        assertFalse(ours.writeLock().tryLock());
        assertThrows(InvalidArgumentException.class, ours.writeLock()::lock);
        ours.readLock().unlock();
        ours.writeLock().lock();
        assertThrows(IllegalMonitorStateException.class, ours.readLock()::unlock);
        ours.readLock().lock();
        ours.writeLock().unlock();
        assertFalse(theirs.readLock().tryLock());
        ours.readLock().unlock();
        assertFree();
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#backends")
    void aThreadReentersEachOfSeveralNames(String backend) throws Exception {
        open(backend);
        NamedLock both = client.lockAll(List.of("b", "a", "b"));
        NamedLock one = client.lock("b");
        try (RustLock held = both.acquire();
                RustLock again = one.acquire()) {
            assertEquals(List.of("a", "b"), List.copyOf(held.tokens().keySet()));
            assertEquals(held.tokens().get("b"), again.token());
            assertFalse(other.lock("b").tryLock());
        }
        try (RustLock held = one.acquire()) {
            assertFalse(both.tryLock());
            assertThrows(InvalidArgumentException.class, both::acquire);
        }
        assertTrue(other.lock("b").tryLock());
        assertThrows(InvalidArgumentException.class, () -> client.lockAll(List.of()));
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.Support#backends")
    void g3_eachOfSeveralNamesComesWithItsOwnToken(String backend) throws Exception {
        open(backend);
        NamedLock all = client.lockAll(List.of("c", "b", "a"));
        try (RustLock held = all.acquire()) {
            for (NamedLock part : List.of(all, client.lockAll(List.of("c", "b")), client.lock("c"))) {
                long token = other.inspect(part.name()).holders().get(0).token();
                assertEquals(token, part.token());
                try (RustLock again = part.acquire()) {
                    assertEquals(part.name(), again.name());
                    assertEquals(token, again.token());
                }
            }
        }
    }
}
