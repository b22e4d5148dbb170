package dev.fencelock.kotlin

import kotlin.time.Duration
import kotlin.time.Duration.Companion.seconds
import kotlinx.coroutines.NonCancellable
import kotlinx.coroutines.withContext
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
    fun g4ARestoredKeyRunsOutOnceHeldWasFalseOutsideABlock() = onOwnRedis { lock ->
        val lease = lock.acquire()
        restart()
        awaitTrue { "not held" in lease.toString() }
        assertFails<LockTimeoutException> { enterAsRival(ttl * 2) }
        assertFalse(lease.isHeld)
        enterAsRival(ttl + 2.seconds)
        assertTrue(lease.isLost) // the collector would otherwise have released it
    }
}
