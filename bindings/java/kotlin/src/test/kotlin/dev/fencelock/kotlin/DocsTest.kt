package dev.fencelock.kotlin

import java.nio.file.Path
import kotlin.io.path.readText
import kotlin.time.Duration.Companion.seconds
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Test

/** Runs the Kotlin code of the README, which must be the same as the code here. */
class DocsTest {
    private val tokens = mutableListOf<ULong>()

    private fun update(token: ULong) {
        tokens += token
    }

    @Test
    fun usageRuns() = test {
        /* README */
        val client = Fencelock.connect("redis://127.0.0.1/")
        val lock = client.lock("orders/42")

        lock.withLock(timeout = 5.seconds) { lease -> // or LockTimeoutException
            update(lease.token) // your database can reject older tokens
            lease.renew() // asks the server before an irreversible step, and throws after a loss
        }

        lock.tryAcquire()?.use { lease -> // skipped if the lock is taken
            update(lease.token)
        }

        client.shutdown()
        /* README ends */
        assertEquals(2, tokens.size)
        assertEquals(tokens.sorted(), tokens)
    }

    /** Replaces the library's class of this name, and connects to a server of this test run. */
    private object Fencelock {
        suspend fun connect(url: String): dev.fencelock.kotlin.Fencelock {
            assertEquals("redis://127.0.0.1/", url)
            return dev.fencelock.kotlin.Fencelock.connect(url("redis", Path.of("")))
        }
    }

    @Test
    fun usageMatchesTheReadme() {
        val readme = Path.of("../README.md").readText().replace(Regex("(?m)^import .*\\n"), "")
        val blocks = Regex("(?ms)^```kotlin\\n(.*?)^```").findAll(readme)
        val here = Path.of("src/test/kotlin/dev/fencelock/kotlin/DocsTest.kt").readText()
        val ours = here.substringAfter("/* README */\n").substringBefore("        /* README ends */")
        assertEquals(listOf(ours.trimIndent().trim()), blocks.map { it.groupValues[1].trim() }.toList())
    }
}
