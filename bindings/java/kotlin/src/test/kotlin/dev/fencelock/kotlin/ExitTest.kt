package dev.fencelock.kotlin

import java.nio.file.Path
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Test
import org.junit.jupiter.api.io.TempDir
import org.junit.jupiter.params.ParameterizedTest
import org.junit.jupiter.params.provider.CsvSource

/**
 * Tests the exit of a JVM with work in progress. The exit is fast and silent, has code 0 and
 * releases all leases.
 */
class ExitTest {
    companion object {
        @TempDir
        @JvmStatic
        lateinit var directory: Path
    }

    @ParameterizedTest
    @CsvSource("held, redis", "waits, redis", "working, redis", "exit, redis", "waits, file")
    fun g7TheJvmExitsByItselfAndReleases(program: String, backend: String) = test {
        val url = url(backend, directory)
        connected(url) { client ->
            Program(program, url).use { jvm ->
                val output = jvm.end(0)
                val took = System.currentTimeMillis() - output.substringAfterLast('\n').toLong()
                // This includes the time that the JVM itself needs.
                assertTrue(took < 2000, "$took ms")
                awaitFree(client, "a")
                awaitTrue { client.list().isEmpty() }
            }
        }
    }

    @Test
    fun g7AShutdownHookCanStillUnlock() = test {
        Program("hook", url("redis", directory)).use { jvm ->
            assertTrue(jvm.end(0).endsWith("unlocked"))
        }
    }

    @Test
    fun aWarningGoesToStandardErrorOnceTheLogHasNoHandlers() = test {
        Program("unhandled", "memory:").use { jvm ->
            assertTrue("the client was closed while it holds locks" in jvm.line()!!)
        }
    }

    @Test
    fun g7TheExitLogsAnOutageOfTheLastBlock() = test {
        RedisServer().use { server ->
            Program("block", server.url).use { jvm ->
                assertEquals("held", jvm.line())
                server.freeze()
                jvm.process.outputStream.close()
                val errors = jvm.process.errorStream.bufferedReader().readText()
                assertTrue("the release continues in the background" in errors, errors)
            }
        }
    }

    @Test
    fun memoryIsFlat() = test {
        Program("turns", "memory:").use { jvm ->
            val sizes = mutableListOf<Long>()
            // The JVM first grows to its normal size. A leak of 100 bytes grows by 300 KiB in three
            // rounds, each time.
            do {
                assertTrue(sizes.size < 30) { "memory grows: $sizes KiB" }
                sizes += jvm.line()!!.toLong()
            } while (sizes.size < 4 || sizes.last() - sizes[sizes.size - 4] > 200)
        }
    }

    @Test
    fun g7ASignalReleases() = test {
        val url = url("redis", directory)
        connected(url) { client ->
            Program("sleeping", url).use { jvm ->
                assertEquals("held", jvm.line())
                jvm.signal("TERM")
                jvm.end(128 + 15)
                awaitFree(client, "a")
            }
        }
    }
}
