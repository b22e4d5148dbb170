package dev.fencelock.kotlin

import java.nio.file.Path
import java.time.Duration
import java.util.concurrent.atomic.AtomicInteger
import kotlin.io.path.readText
import kotlin.random.Random
import kotlinx.coroutines.CompletableDeferred
import kotlinx.coroutines.CoroutineName
import kotlinx.coroutines.CoroutineScope
import kotlinx.coroutines.Job
import kotlinx.coroutines.cancelAndJoin
import kotlinx.coroutines.coroutineScope
import kotlinx.coroutines.currentCoroutineContext
import kotlinx.coroutines.delay
import kotlinx.coroutines.future.await
import kotlinx.coroutines.future.future
import kotlinx.coroutines.launch
import kotlinx.coroutines.withContext
import kotlinx.coroutines.withTimeoutOrNull
import org.junit.jupiter.api.AfterEach
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertFalse
import org.junit.jupiter.api.Assertions.assertInstanceOf
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Test
import org.junit.jupiter.api.Timeout
import org.junit.jupiter.api.parallel.Isolated

/** Tests that requests with timeouts leave no lock behind, with both jars. */
@Isolated("its load would disturb the tests that have bounds on time")
@Timeout(300)
class CancelledRequestsTest {
    private val url = url("redis", Path.of(""))
    private val client = dev.fencelock.Fencelock.connect(url)

    @AfterEach
    fun close() = client.forceClose()

    private var work: suspend () -> Unit = { delay(1) }

    private suspend fun takeOneUnit(token: Long): Boolean {
        work()
        return token != 0L
    }

    /* recipe */
    suspend fun sell(product: Long): Boolean {
        val scope = CoroutineScope(currentCoroutineContext() + Job()) // a cancelled caller doesn't cancel this scope
        return client.lock("product/$product")
            .withLockAsync(Duration.ofSeconds(5)) { held -> scope.future { takeOneUnit(held.token()) } }
            .await()
    }
    /* recipe ends */

    @Test
    fun theRecipeMatchesItsPage() {
        val page = Path.of("../../../core/docs/frameworks.md").readText()
        val here = Path.of("src/test/kotlin/dev/fencelock/kotlin/CancelledRequestsTest.kt").readText()
        val recipe = here.substringAfter("/* recipe */\n").substringBefore("\n    /* recipe ends */")
        assertEquals(recipe.trimIndent(), page.substringAfter("```kotlin\n").substringBefore("\n```"))
    }

    @Test
    fun g1TheRecipeKeepsTheLockForTheWorkOfACancelledRequest() = test {
        val started = CompletableDeferred<Unit>()
        val statement = CompletableDeferred<Unit>()
        val wasHeld = CompletableDeferred<Boolean>()
        work = {
            started.complete(Unit)
            try {
                statement.await()
            } finally {
                wasHeld.complete(statement.isCompleted && client.lock("product/1").isLocked)
            }
        }
        val request = launch { sell(1) }
        started.await()
        request.cancelAndJoin()
        statement.complete(Unit)
        assertTrue(wasHeld.await())
        connected(url) { other -> awaitFree(other, "product/1") }
    }

    @Test
    fun theRecipeReportsALockThatTheServerHasLost() = test {
        connected(url) { other ->
            work = { other.forceRelease("product/1") }
            assertInstanceOf(dev.fencelock.LockLostException::class.java, runCatching { sell(1) }.exceptionOrNull())
        }
    }

    @Test
    fun theRecipeKeepsTheContextAndReleasesAfterAFailure() = test {
        work = { throw ArithmeticException(currentCoroutineContext()[CoroutineName]?.name) }
        val error = withContext(CoroutineName("buyer")) { runCatching { sell(1) }.exceptionOrNull() }
        assertEquals("buyer", assertInstanceOf(ArithmeticException::class.java, error).message)
        assertFalse(client.lock("product/1").isLocked)
    }

    private suspend fun assertFreeAfterRandomTimeouts(request: suspend () -> Boolean) {
        val timeouts = AtomicInteger()
        coroutineScope {
            repeat(8) { caller ->
                launch {
                    val random = Random(caller)
                    // The range adapts to the machine, so that timeouts and grants keep racing.
                    var longest = 10L
                    repeat(1250) {
                        if (withTimeoutOrNull(random.nextLong(longest) + 1) { request() } == null) {
                            timeouts.incrementAndGet()
                            longest = minOf(longest + 1, 100)
                        } else {
                            longest = maxOf(longest - 3, 1)
                        }
                    }
                }
            }
        }
        connected(url) { other -> awaitFree(other, "product/1") }
        assertTrue(timeouts.get() in 1..<10_000, "$timeouts of 10,000 requests timed out")
    }

    @Test
    fun g7TheRecipeForAwaitLeavesTheLockFree() = test { assertFreeAfterRandomTimeouts { sell(1) } }

    @Test
    fun g7WithLockLeavesTheLockFree() = test {
        connected(url) { kotlinClient ->
            val lock = kotlinClient.lock("product/1")
            assertFreeAfterRandomTimeouts { lock.withLock { takeOneUnit(it.token.toLong()) } }
        }
    }
}
