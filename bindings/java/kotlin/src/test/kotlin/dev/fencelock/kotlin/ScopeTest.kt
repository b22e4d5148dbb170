package dev.fencelock.kotlin

import java.util.UUID
import kotlinx.coroutines.CoroutineScope
import kotlinx.coroutines.awaitCancellation
import kotlinx.coroutines.isActive
import kotlinx.coroutines.launch
import kotlinx.coroutines.runBlocking
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertFalse
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Test

/** The body of `withLock` has its own coroutine scope. */
class ScopeTest {
    /** Runs on one thread, so that a child only starts after the body has returned or suspended. */
    private fun onOneThread(work: suspend CoroutineScope.(Fencelock) -> Unit) = test {
        connected("memory:${UUID.randomUUID()}") { client -> runBlocking { work(client) } }
    }

    private suspend fun loseAndAwaitCancellation(client: Fencelock, lease: Lease) {
        assertTrue(client.forceRelease(lease.name))
        // The renewal finds the loss.
        runCatching { lease.renew() }
        awaitCancellation()
    }

    @Test
    fun aLossReachesIsActive() = onOneThread { client ->
        var wasActive = true
        assertFails<LockLostException> {
            client.lock("a").withLock { lease ->
                runCatching { loseAndAwaitCancellation(client, lease) }
                wasActive = isActive
            }
        }
        assertFalse(wasActive)
        assertTrue(isActive)
    }

    @Test
    fun aLossCancelsAChildThatOutlivesTheBody() = onOneThread { client ->
        assertFails<LockLostException> {
            client.lock("a").withLock { lease -> launch { loseAndAwaitCancellation(client, lease) } }
        }
    }

    @Test
    fun theLockLastsUntilTheChildrenEnd() = onOneThread { client ->
        val child = client.lock("a").withLock { lease -> launch { lease.renew() } }
        assertTrue(child.isCompleted)
        awaitFree(client, "a")
    }

    @Test
    fun aChildsErrorFailsTheCallAndReleasesTheLock() = onOneThread { client ->
        val error = assertFails<IllegalStateException> {
            client.lock("a").withLock { launch { error("of the child") } }
        }
        assertEquals("of the child", error.message)
        awaitFree(client, "a")
    }
}
