package dev.fencelock.kotlin

import java.nio.file.Path
import kotlin.concurrent.thread
import kotlin.system.exitProcess
import kotlin.time.Duration.Companion.hours
import kotlinx.coroutines.runBlocking
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.io.TempDir
import org.junit.jupiter.params.ParameterizedTest
import org.junit.jupiter.params.provider.CsvSource

private const val EXIT_CODE = 3

/** The exit only releases after the shutdown hooks, because threads may write until any other end. */
class ShutdownHooksTest {
    @TempDir
    lateinit var directory: Path

    /** Takes the lock "a" at a URL, and ends as its second argument says. */
    object Main {
        private lateinit var held: Lease

        @JvmStatic
        fun main(arguments: Array<String>) {
            fun acquire() = runBlocking { held = Fencelock.connect(arguments[0]).lock("a", ttl = 1.hours).acquire() }
            val runtime = Runtime.getRuntime()
            when (arguments[1]) {
                "out-of-memory" -> {
                    acquire()
                    println(LongArray(100_000_000).size)
                }
                "out-of-memory-in-hook" -> {
                    acquire()
                    val main = Thread.currentThread()
                    runtime.addShutdownHook(
                        thread(start = false) {
                            renewAfterOtherHooks(main)
                            println(LongArray(100_000_000).size)
                        },
                    )
                }
                "halt" -> {
                    acquire()
                    runtime.halt(EXIT_CODE)
                }
                "last-hook" -> {
                    acquire()
                    val main = Thread.currentThread()
                    runtime.addShutdownHook(thread(start = false) { renewAfterOtherHooks(main) })
                }
                "first-use-in-hook" -> runtime.addShutdownHook(thread(start = false) { acquire() })
                else -> error(arguments[1])
            }
            exitProcess(EXIT_CODE)
        }

        /** The exiting thread starts all hooks, and then waits for them. */
        private fun renewAfterOtherHooks(exiting: Thread) {
            while (exiting.state != Thread.State.WAITING ||
                Thread.getAllStackTraces().keys.any { it.name == "fencelock-exit" }
            ) {
                Thread.yield()
            }
            runBlocking { held.renew() }
        }
    }

    @ParameterizedTest
    @CsvSource("out-of-memory, HELD", "out-of-memory-in-hook, HELD", "halt, HELD", "last-hook, FREE", "first-use-in-hook, FREE")
    fun g13TheExitOnlyReleasesAfterTheLastHook(ending: String, expected: LockInfo.State) = test {
        val url = url("redis", directory)
        Program(javaCommand(Main::class.java, "-XX:+ExitOnOutOfMemoryError") + url + ending).use { it.end(EXIT_CODE) }
        connected(url) { assertEquals(expected, it.inspect("a").state) }
    }
}
