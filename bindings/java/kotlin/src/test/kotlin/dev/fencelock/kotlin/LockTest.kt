package dev.fencelock.kotlin

import java.nio.file.Path
import java.util.concurrent.LinkedBlockingQueue
import java.util.concurrent.TimeUnit
import java.util.concurrent.atomic.AtomicBoolean
import kotlin.coroutines.CoroutineContext
import kotlin.random.Random
import kotlin.time.Duration
import kotlin.time.Duration.Companion.milliseconds
import kotlin.time.Duration.Companion.seconds
import kotlin.time.TimeSource
import kotlinx.coroutines.CancellationException
import kotlinx.coroutines.CompletableDeferred
import kotlinx.coroutines.CoroutineDispatcher
import kotlinx.coroutines.Dispatchers
import kotlinx.coroutines.async
import kotlinx.coroutines.awaitCancellation
import kotlinx.coroutines.cancelAndJoin
import kotlinx.coroutines.coroutineScope
import kotlinx.coroutines.currentCoroutineContext
import kotlinx.coroutines.delay
import kotlinx.coroutines.isActive
import kotlinx.coroutines.joinAll
import kotlinx.coroutines.launch
import kotlinx.coroutines.runBlocking
import kotlinx.coroutines.supervisorScope
import kotlinx.coroutines.withContext
import kotlinx.coroutines.withTimeoutOrNull
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertFalse
import org.junit.jupiter.api.Assertions.assertNotNull
import org.junit.jupiter.api.Assertions.assertNull
import org.junit.jupiter.api.Assertions.assertSame
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Test
import org.junit.jupiter.api.io.TempDir
import org.junit.jupiter.params.ParameterizedTest
import org.junit.jupiter.params.provider.ValueSource

/** Tests fencelock's guarantees in Kotlin. */
class LockTest {
    companion object {
        @TempDir
        @JvmStatic
        lateinit var directory: Path
    }

    private suspend fun with(backend: String, work: suspend (Fencelock) -> Unit) =
        connected(url(backend, directory), work)

    @ParameterizedTest
    @ValueSource(strings = ["memory", "file", "redis"])
    fun g1FiftyCoroutinesLoseNoIncrement(backend: String) = test {
        with(backend) { client ->
            val lock = client.lock("a")
            var counter = 0
            var last = 0uL
            coroutineScope {
                repeat(50) {
                    launch {
                        repeat(20) {
                            lock.withLock { lease ->
                                assertTrue(lease.token > last)
                                last = lease.token
                                val seen = counter
                                if (it % 5 == 0) delay(Duration.ZERO)
                                counter = seen + 1
                            }
                        }
                    }
                }
            }
            assertEquals(1000, counter)
            awaitFree(client, "a")
        }
    }

    @Test
    fun g12ADetachNeitherCancelsNorFailsItsBlock() = test {
        with("memory") { client ->
            val detached = client.lock("a").withLock { lease ->
                lease.detach().also { assertFalse(lease.awaitLost()) }
            }
            client.resume(detached).use { assertEquals("a", it.name) }
            awaitFree(client, "a")
        }
    }

    @Test
    fun g2ALossIsReportedAtTheDeadlineAndIsFinal() = test {
        with("memory") { client ->
            // A stall can outlast the short ttl, so the time before the deadline needs a long one.
            val valid = client.lock("b", ttl = 600.seconds, renew = false).acquire()
            val lease = client.lock("a", ttl = 200.milliseconds, renew = false).acquire()
            assertTrue(lease.awaitLost())
            assertTrue(valid.isHeld)
            assertTrue(valid.remaining > Duration.ZERO)
            valid.check()
            valid.release()
            assertTrue(lease.isLost)
            assertFalse(lease.isHeld)
            assertEquals(Duration.ZERO, lease.remaining)
            assertFails<LockLostException> { lease.check() }
            assertFails<LockLostException> { lease.renew() }
            assertFails<LockLostException> { lease.release() }
            assertFails<LockLostException> { lease.close() }
        }
    }

    @Test
    fun aReleasedLeaseIsNotLost() = test {
        with("memory") { client ->
            val lease = client.lock("a").acquire()
            val end = async { lease.awaitLost() }
            lease.release()
            assertFalse(end.await())
            lease.release()
            lease.close()
            assertFalse(lease.isLost)
            assertFails<LockLostException> { lease.check() }
        }
    }

    @ParameterizedTest
    @ValueSource(strings = ["memory", "file", "redis"])
    fun g5TryAndTimeoutsDoNotQueue(backend: String) = test {
        with(backend) { client ->
            val lock = client.lock("a")
            lock.acquire(Duration.ZERO).use { lease ->
                assertNull(lock.tryAcquire())
                assertFails<LockTimeoutException> { lock.acquire(Duration.ZERO) }
                val start = TimeSource.Monotonic.markNow()
                val error = assertFails<LockTimeoutException> { lock.acquire(200.milliseconds) }
                assertEquals("TIMEOUT", error.code)
                // A busy server may not reply in time.
                assertTrue(error.holder == null || error.holder.token == lease.token)
                assertEquals(1L, client.stats().single().held)
                assertTrue(client.stats().single().oldestLeaseAge >= 200.milliseconds)
                assertTrue(start.elapsedNow() >= 200.milliseconds)
                assertWithin(250.milliseconds, start.elapsedNow())
                awaitQueued(client, "a", 0)
            }
            assertNotNull(lock.tryAcquire())
        }
    }

    @ParameterizedTest
    @ValueSource(strings = ["memory", "file", "redis"])
    fun g7CoroutinesCancelledAtRandomMomentsLeaveNothingBehind(backend: String) = test {
        with(backend) { client ->
            val lock = client.lock("a")
            val random = Random(1)
            var granted = 0
            repeat(300) {
                val coroutine = launch {
                    lock.acquire().release()
                    granted++
                }
                val micros = random.nextLong(0, 1500)
                val start = System.nanoTime()
                while (System.nanoTime() - start < micros * 1000) Thread.onSpinWait()
                coroutine.cancelAndJoin()
            }
            assertTrue(granted < 300, "all were too fast to be cancelled")
            awaitFree(client, "a")
            // A request in flight can still take the lock until its withdrawal. A leak would outlast this wait.
            awaitTrue { client.list().isEmpty() }
        }
    }

    @Test
    fun g7ACancelledWaiterLeavesTheQueue() = test {
        with("redis") { client ->
            val lock = client.lock("a")
            val lease = lock.acquire()
            val waiter = launch { lock.acquire() }
            awaitQueued(client, "a", 1)
            waiter.cancelAndJoin()
            awaitQueued(client, "a", 0)
            assertNull(withTimeoutOrNull(50.milliseconds) { lock.acquire() })
            lease.release()
            awaitFree(client, "a")
        }
    }

    @Test
    fun g7AGrantThatArrivesWithTheCancellationIsReleased() = test {
        with("memory") { client ->
            val steps = LinkedBlockingQueue<Runnable>()
            val byHand = object : CoroutineDispatcher() {
                override fun dispatch(context: CoroutineContext, block: Runnable) = steps.put(block)
            }
            val lease = client.lock("a").acquire()
            val waiter = launch(byHand) { client.lock("a").acquire() }
            steps.take().run()
            awaitQueued(client, "a", 1)
            lease.release()
            val grant = steps.take()
            assertEquals(LockInfo.State.HELD, client.inspect("a").state)
            waiter.cancel()
            grant.run()
            while (!waiter.isCompleted) steps.poll(2, TimeUnit.MILLISECONDS)?.run()
            assertTrue(waiter.isCancelled)
            awaitFree(client, "a")
        }
    }

    /** uniffi drops the result of a call that is cancelled just after it has ended. */
    @Test
    fun g7AnUnclaimedGrantIsReleased() = test {
        with("memory") { client ->
            val raw = client.client.lock(listOf("a"), emptyList())
            val attempt = raw.acquire(null)
            assertTrue(attempt.granted())
            assertEquals(LockInfo.State.HELD, client.inspect("a").state)
            attempt.destroy()
            awaitFree(client, "a")
        }
    }

    @Test
    fun g7AnUnreachableLeaseStaysHeldUntilAForcedClose() = test {
        val url = url("redis", directory)
        connected(url) { other ->
            val client = Fencelock.connect(url)
            forget(client)
            collectForLongerThanATtl()
            assertEquals(LockInfo.State.HELD, other.inspect("a").state)
            client.forceClose()
            awaitFree(other, "a")
        }
    }

    @Test
    fun g7AnUnreachableLeaseOfAnUnreachableClientStaysHeld() = test {
        val url = url("redis", directory)
        connected(url) { other ->
            forget(Fencelock.connect(url))
            collectForLongerThanATtl()
            assertEquals(LockInfo.State.HELD, other.inspect("a").state)
            assertTrue(other.forceRelease("a"))
        }
    }

    private suspend fun forget(client: Fencelock) {
        client.lock("a", ttl = 1500.milliseconds).acquire()
    }

    private suspend fun collectForLongerThanATtl() {
        repeat(40) {
            System.gc()
            delay(50.milliseconds)
        }
    }

    @Test
    fun g7ReleaseCompletesInACancelledCoroutine() = test {
        with("redis") { client ->
            val held = CompletableDeferred<Unit>()
            val coroutine = launch {
                client.lock("a").withLock {
                    held.complete(Unit)
                    awaitCancellation()
                }
            }
            held.await()
            coroutine.cancelAndJoin()
            // The release is complete when the coroutine has ended.
            assertEquals(LockInfo.State.FREE, client.inspect("a").state)
        }
    }

    @Test
    fun withLockCancelsTheBodyWhenTheLeaseIsLost() = test {
        val url = url("redis", directory)
        connected(url) { client ->
            var cancelled = false
            val error = assertFails<LockLostException> {
                client.lock("a", ttl = 1500.milliseconds).withLock {
                    try {
                        connected(url) { other -> assertTrue(other.forceRelease("a")) }
                        awaitCancellation()
                    } catch (e: CancellationException) {
                        cancelled = true
                        throw e
                    }
                }
            }
            assertTrue(cancelled)
            assertTrue("\"a\"" in error.message!!, error.message)
            awaitFree(client, "a")
        }
    }

    @Test
    fun withLockCancelsABodyOnADispatcherWithoutThreads() = test {
        with("memory") { client ->
            val lock = client.lock("a", ttl = 300.milliseconds, renew = false)
            val start = System.nanoTime()
            assertFails<LockLostException> {
                withContext(Dispatchers.Unconfined) {
                    lock.withLock {
                        val body = currentCoroutineContext()
                        while (body.isActive && System.nanoTime() - start < 10_000_000_000) Thread.onSpinWait()
                    }
                }
            }
            assertTrue(System.nanoTime() - start < 5_000_000_000)
        }
    }

    /** Uses one thread. If each `close` ran the next coroutine, the stack would overflow. */
    @Test
    fun closeRunsNoOtherCoroutine() {
        runBlocking {
            with("memory") { client ->
                val closing = AtomicBoolean()
                coroutineScope {
                    repeat(2000) { number ->
                        launch {
                            val lease = client.lock("$number").acquire()
                            delay(1.milliseconds)
                            assertTrue(closing.compareAndSet(false, true))
                            lease.close()
                            closing.set(false)
                        }
                    }
                }
            }
        }
    }

    @Test
    fun withLockRethrowsTheBodysErrorAndAddsTheLoss() = test {
        with("memory") { client ->
            val lock = client.lock("a", ttl = 100.milliseconds, renew = false)
            val ours = IllegalStateException("of the body")
            val lost = assertFails<IllegalStateException> {
                lock.withLock { lease ->
                    while (lease.isHeld) Thread.sleep(5)
                    throw ours
                }
            }
            assertEquals("of the body", lost.message)
            assertTrue((lost.suppressed.toList() + (lost.cause?.suppressed?.toList() ?: listOf()))
                .any { it is LockLostException })
            val held = assertFails<IllegalStateException> { client.lock("b").withLock { throw ours } }
            assertEquals("of the body", held.message)
            awaitFree(client, "b")
            // If the body ignores the loss, its result is dropped too.
            assertFails<LockLostException> {
                lock.withLock { lease -> while (lease.isHeld) Thread.sleep(5) }
            }
        }
    }

    /**
     * At the end of a block, a loss is an error, but a silent server isn't. An explicit release
     * reports both.
     */
    @Test
    fun withLockNeverFailsForASilentServer() = test {
        RedisServer().use { server ->
            val client = Fencelock.connect(server.url, requestTimeout = 700.milliseconds)
            val released = client.lock("released", ttl = 8_000.milliseconds).acquire()
            val closed = client.lock("closed").acquire()
            val lost = client.lock("lost", ttl = 600.milliseconds)
            val result = client.lock("a").withLock {
                assertFails<LockLostException> {
                    lost.withLock { lease ->
                        server.freeze()
                        assertTrue(lease.awaitLost())
                        awaitCancellation()
                    }
                }
                1
            }
            assertEquals(1, result)
            closed.close()
            assertFails<UnavailableException> { released.release() }
            assertFails<UnavailableException> { client.inspect("a") }
            client.shutdown()
        }
    }

    @Test
    fun g3TheTokenOfSeveralNamesBelongsToTheLeasesName() = test {
        with("memory") { client ->
            // The first name sorts first in UTF-16, but last in UTF-8.
            val lock = client.lockAll(listOf("\uD83D\uDD12", "\uFF21"))
            lock.withLock { lease ->
                assertEquals(lease.tokens[lease.name], lease.token)
                assertEquals("\uFF21", lease.name)
                assertEquals(lease.name, lock.name)
            }
        }
    }

    @Test
    fun withLockGivesTheResultAndNests() = test {
        with("memory") { client ->
            val result = client.lock("a").withLock(5.seconds) { outer ->
                client.lock("b").withLock { inner -> listOf(outer.isHeld, inner.isHeld) }
            }
            assertEquals(listOf(true, true), result)
            val error = assertFails<LockLostException> {
                client.lock("a", ttl = 150.milliseconds, renew = false).withLock {
                    client.lock("b").withLock { awaitCancellation() }
                }
            }
            assertTrue("\"a\"" in error.message!!, error.message)
            awaitFree(client, "b")
        }
    }

    @Test
    fun g10InvalidArgumentsAreRejectedBeforeAnyIo() = test {
        with("memory") { client ->
            for (name in listOf("", "~fl", "a\u0000b", "x".repeat(1025), "\ud800")) {
                assertFails<InvalidArgumentException> { client.lock(name) }
            }
            for (ttl in listOf(99.milliseconds, 25.seconds * 3600, (-1).seconds, Duration.INFINITE)) {
                assertFails<InvalidArgumentException> { client.lock("a", ttl = ttl) }
            }
            for (limit in listOf((-1).milliseconds, Duration.INFINITE)) {
                assertFails<InvalidArgumentException> { client.lock("a").acquire(limit) }
            }
            assertFails<InvalidArgumentException> { client.lock("a", maxHold = 0.05.seconds) }
            assertFails<InvalidArgumentException> { client.inspect("") }
            assertFails<InvalidArgumentException> { client.lockAll(java.util.Collections.nCopies(Int.MAX_VALUE, "a")) }
        }
        val error = assertFails<InvalidArgumentException> { Fencelock.connect() }
        assertTrue("file:" in error.message!!, error.message)
        assertFails<InvalidArgumentException> { Fencelock.connect("memory:", requestTimeout = Duration.ZERO) }
        assertFails<InvalidArgumentException> { Fencelock.connect("zookeeper://127.0.0.1:1/", nodeLayout = "x") }
        assertFails<InvalidArgumentException> { Fencelock.connect("memory:", replicas = 1) }
        Fencelock.connect("redis://127.0.0.1:1/", lazy = true, replicas = Fencelock.REPLICAS_AUTO).close()
        assertFails<InvalidArgumentException> { Fencelock.connect("memory:", longestTtl = 5.seconds) }
        assertFails<InvalidArgumentException> { Fencelock.connect("memory:", restartGrace = 5.seconds) }
        Fencelock.connect("memory:", restartGrace = Duration.ZERO).close()
        assertFails<InvalidArgumentException> { Fencelock.connect("memory:", username = "x") }
        assertFails<InvalidArgumentException> { Fencelock.connect("memory:", password = "x") }
        assertFails<InvalidArgumentException> { Fencelock.connect("memory:", tlsCa = "x", tlsCert = "x", tlsKey = "x") }
        assertFails<InvalidArgumentException> {
            Fencelock.connect("memory:", sentinelUser = "x", sentinelPassword = "x")
        }
        Fencelock.connect("redis://127.0.0.1:1/", lazy = true).shutdown()
    }

    /** An unoptimised library fails on request, when a test inspects a name below `fail_for_test/`. */
    private suspend fun requireTestHooks(client: Fencelock) {
        val hasHooks = runCatching { client.inspect("fail_for_test/0") }.isFailure
        requireOrSkip(hasHooks, "an optimised library has no test hooks")
    }

    @Test
    fun eachErrorKindHasItsOwnClass() = test {
        val codes = mutableListOf<String>()
        with("memory") { client ->
            requireTestHooks(client)
            while (true) {
                try {
                    client.inspect("fail_for_test/${codes.size}")
                    break
                } catch (error: FencelockException) {
                    // The message begins with the core's code.
                    assertEquals(error.code, error.message!!.substringBefore(':'))
                    codes += error.code
                }
            }
        }
        assertEquals(FencelockException::class.java.permittedSubclasses.size, codes.toSet().size)
        assertEquals(codes.size, codes.toSet().size)
    }

    @Test
    fun aPanicIsAnInternalError() = test {
        with("memory") { client ->
            requireTestHooks(client)
            val error = assertFails<InternalException> { client.inspect("fail_for_test/panic") }
            assertTrue("asked for by a test" in error.message!!, error.message)
            client.lock("a").withLock { }
        }
    }

    @Test
    fun closeDuringCallsEndsThem() = test {
        val url = url("redis", directory)
        val client = Fencelock.connect(url)
        val lease = client.lock("a").acquire()
        val reachable = client.lock("b").acquire()
        val ends = List(20) { async { runCatching { client.lock("a").acquire() }.exceptionOrNull() } }
        awaitQueued(client, "a", 20)
        client.shutdown()
        for (end in ends) {
            val error = end.await()
            assertTrue(error is ClosedException, "$error")
        }
        client.shutdown()
        client.close()
        assertTrue(lease.isHeld)
        lease.release()
        reachable.close()
        assertFails<ClosedException> { client.lock("a").acquire() }
        assertFails<ClosedException> { client.inspect("a") }
        connected(url) { other -> assertEquals(emptyList<LockInfo>(), other.list()) }
    }

    @Test
    fun g13OnlyAForcedCloseCancelsABody() = test {
        with("memory") { client ->
            var survivedTheClose = false
            assertFails<LockLostException> {
                client.lock("a").withLock { lease ->
                    client.shutdown()
                    lease.renew()
                    survivedTheClose = true
                    client.forceClose()
                    awaitCancellation()
                }
            }
            assertTrue(survivedTheClose)
        }
    }

    @Test
    fun g6ForceReleaseAndInspectReportTheRealState() = test {
        val url = url("redis", directory)
        connected(url) { client ->
            val lease = client.lock("a", metadata = "of a test").acquire()
            val info = client.inspect("a")
            assertEquals(LockInfo.State.HELD, info.state)
            assertEquals(lease.owner, info.owner)
            assertEquals(lease.token, info.token)
            assertEquals("of a test", info.metadata)
            assertEquals(listOf("a"), client.list().map { it.name })
            connected(url) { other ->
                assertTrue(other.forceRelease("a"))
                assertFalse(other.forceRelease("a"))
            }
            assertFails<LockLostException> { lease.release() }
        }
    }

    /** The watchdog is native, so a busy dispatcher can't delay it. */
    @Test
    fun g4ABusyDispatcherDoesNotLoseALease() = test {
        with("redis") { client ->
            client.lock("a", ttl = 3.seconds).withLock { lease ->
                val busy = List(THREADS * 2) {
                    launch {
                        val start = System.nanoTime()
                        while (System.nanoTime() - start < 3_800_000_000) Thread.onSpinWait()
                    }
                }
                busy.joinAll()
                lease.check()
            }
        }
    }

    @Test
    fun aLeaseMayBeReleasedByAnotherCoroutine() = test {
        with("memory") { client ->
            val lease = client.lock("a").acquire()
            supervisorScope { launch { lease.release() }.join() }
            assertSame(LockInfo.State.FREE, client.inspect("a").state)
        }
    }
}
