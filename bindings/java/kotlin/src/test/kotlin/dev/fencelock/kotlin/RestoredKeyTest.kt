package dev.fencelock.kotlin

import java.net.Socket
import java.net.URI
import kotlin.time.Duration
import kotlin.time.Duration.Companion.seconds
import kotlinx.coroutines.NonCancellable
import kotlinx.coroutines.withContext
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertFalse
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Test

/** Tests how long a lease keeps its lock after Redis has forgotten it. */
class RestoredKeyTest {
    private val ttl = 3.seconds

    private fun onOwnRedis(work: suspend RedisServer.(Lock) -> Unit) = test {
        RedisServer().use { server -> connected(server.url) { server.work(it.lock("a", ttl = ttl)) } }
    }

    private suspend fun RedisServer.enterAsRival(timeout: Duration) =
        connected(url) { it.lock("a").acquire(timeout).release() }

    private fun RedisServer.flush() = Socket(URI(url).host, URI(url).port).use { socket ->
        socket.getOutputStream().write("FLUSHDB\r\n".toByteArray())
        assertEquals("+OK", socket.getInputStream().bufferedReader().readLine())
    }

    @Test
    fun g1ARestoredKeyIsRenewedUntilItsBlockEnds() = onOwnRedis { lock ->
        var hasEnded = false
        assertFails<LockLostException> {
            lock.withLock { lease ->
                withContext(NonCancellable) {
                    restart()
                    awaitTrue { !lease.isHeld }
                    assertFails<LockTimeoutException> { enterAsRival(ttl * 2) }
                    hasEnded = true
                }
            }
        }
        assertTrue(hasEnded)
        enterAsRival(1.seconds)
    }

    @Test
    fun g1ABlockGetsItsKeyBackAfterAFlush() = onOwnRedis { lock ->
        var hasEnded = false
        assertFails<LockLostException> {
            lock.withLock { lease ->
                withContext(NonCancellable) {
                    flush()
                    assertTrue(lease.awaitLost())
                    assertFails<LockTimeoutException> { enterAsRival(ttl * 2) }
                    hasEnded = true
                }
            }
        }
        assertTrue(hasEnded)
    }

    @Test
    fun g4AFlushFreesTheNameOfALeaseOutsideABlock() = onOwnRedis {
        connected(url) { client ->
            val lease = client.lock("a", ttl = 600.seconds).acquire()
            flush()
            assertFails<LockLostException> { lease.renew() }
            enterAsRival(ttl)
            assertTrue(lease.isLost) // the collector would otherwise have released it
        }
    }

    @Test
    fun g4ARestoredKeyRunsOutOnceHeldWasFalseOutsideABlock() = assertRunsOutAfter { assertFalse(it.isHeld) }

    @Test
    fun g4ARestoredKeyRunsOutOnceLostWasTrueOutsideABlock() = assertRunsOutAfter { assertTrue(it.isLost) }

    @Test
    fun g4ARestoredKeyRunsOutAfterAwaitLostOutsideABlock() = assertRunsOutAfter { assertTrue(it.awaitLost()) }

    private fun assertRunsOutAfter(seeLoss: suspend (Lease) -> Unit) = onOwnRedis { lock ->
        val lease = lock.acquire()
        restart()
        awaitTrue { "not held" in lease.toString() }
        assertFails<LockTimeoutException> { enterAsRival(ttl * 2) }
        seeLoss(lease)
        enterAsRival(ttl + 2.seconds)
        assertTrue(lease.isLost) // the collector would otherwise have released it
    }
}
