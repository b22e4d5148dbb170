package dev.fencelock.kotlin

import java.nio.file.Path
import java.time.Duration
import java.util.concurrent.atomic.AtomicInteger
import kotlin.io.path.readText
import kotlin.random.Random
import kotlinx.coroutines.coroutineScope
import kotlinx.coroutines.delay
import kotlinx.coroutines.future.await
import kotlinx.coroutines.launch
import kotlinx.coroutines.withTimeoutOrNull
import org.junit.jupiter.api.AfterEach
import org.junit.jupiter.api.Assertions.assertEquals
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

    private suspend fun takeOneUnit(token: Long): Boolean {
        delay(1)
        return token != 0L
    }

    /* recipe */
    suspend fun sell(product: Long): Boolean {
        val future = client.lock("product/$product").acquireAsync(Duration.ofSeconds(5))
        try {
            val held = future.await()
            return takeOneUnit(held.token()).also { held.check() }
        } finally {
            future.cancel(false)
            future.thenAccept { it.releaseAsync() }
        }
    }
    /* recipe ends */

    @Test
    fun theRecipeMatchesItsPage() {
        val page = Path.of("../../../core/docs/frameworks.md").readText()
        val here = Path.of("src/test/kotlin/dev/fencelock/kotlin/CancelledRequestsTest.kt").readText()
        val recipe = here.substringAfter("/* recipe */\n").substringBefore("\n    /* recipe ends */")
        assertEquals(recipe.trimIndent(), page.substringAfter("```kotlin\n").substringBefore("\n```"))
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
