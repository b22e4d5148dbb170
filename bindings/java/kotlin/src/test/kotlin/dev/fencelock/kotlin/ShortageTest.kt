package dev.fencelock.kotlin

import java.io.File
import java.nio.file.Files
import java.util.concurrent.CountDownLatch
import java.util.concurrent.TimeUnit
import kotlinx.coroutines.CoroutineScope
import kotlinx.coroutines.Dispatchers
import kotlinx.coroutines.launch
import kotlinx.coroutines.runBlocking
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.params.ParameterizedTest
import org.junit.jupiter.params.provider.ValueSource

private const val STACK_BYTES = 512L shl 20

/**
 * Tests a JVM that can start no thread, or open no file, for a while. Root ignores the limit on
 * threads, so these tests give each thread a large stack, and limit the address space instead.
 */
class ShortageTest {
    /** Plays the case that its argument names, and prints the limits that the test must set. */
    object Main {
        @JvmStatic
        fun main(arguments: Array<String>) {
            if (arguments[0] == "coroutines") coroutinesNeedEachOther() else loadDuringAndAfter(arguments[0])
            println("ok")
        }

        private fun lack(resource: String) {
            println(resource)
            System.`in`.read()
        }

        private fun loadDuringAndAfter(resource: String) {
            // A jar stays open, but these classes are in a folder. A running service has also used files.
            val folder = File(Fencelock::class.java.getResource("Fencelock.class")!!.toURI()).parentFile
            for (file in folder.walk().filter { it.extension == "class" }) {
                val name = file.toRelativeString(folder).removeSuffix(".class").replace('/', '.')
                Class.forName("dev.fencelock.kotlin.$name", false, javaClass.classLoader)
            }
            System.getLogger("warm").isLoggable(System.Logger.Level.INFO)
            Files.delete(Files.writeString(Files.createTempFile("fencelock-", ""), "x"))
            lack(resource)
            check(runCatching { Fencelock.version }.isFailure) { "there was no shortage" }
            lack("nothing")
            runBlocking { Fencelock.connect("memory:").lock("a").withLock {} }
        }

        /** An unconfined coroutine continues on the thread of fencelock that resumes it. */
        private fun coroutinesNeedEachOther() {
            val client = runBlocking { Fencelock.connect("memory:") }
            val together = CountDownLatch(8)
            lack("threads")
            repeat(8) { number ->
                CoroutineScope(Dispatchers.Unconfined).launch {
                    while (Thread.currentThread().name == "main") client.inspect("$number")
                    together.countDown()
                    together.await()
                }
            }
            lack("nothing")
            check(together.await(HANG_TIMEOUT.inWholeSeconds, TimeUnit.SECONDS)) { "${together.count} never resumed" }
        }
    }

    @ParameterizedTest
    @ValueSource(strings = ["threads", "descriptors", "coroutines"])
    fun g4AShortageBreaksNothingForGood(name: String) {
        // The JVM would print a warning for each thread that it can't start.
        val java = javaCommand(Main::class.java, "-Xss$STACK_BYTES", "-Xlog:disable")
        Program(listOf("env", "RUST_MIN_STACK=$STACK_BYTES") + java + name).use { jvm ->
            for (resource in generateSequence(jvm::line).takeWhile { it != "ok" }) {
                limit(jvm.process.pid(), resource)
                jvm.process.outputWriter().append("\n").flush()
            }
            jvm.end(0)
        }
    }

    private fun limit(pid: Long, resource: String) {
        val size = 1024 * Regex("VmSize:\\s*(\\d+)").find(File("/proc/$pid/status").readText())!!.groupValues[1].toLong()
        val limits = when (resource) {
            "threads" -> listOf("--as=${size + STACK_BYTES * 3 / 4}:")
            "descriptors" -> listOf("--nofile=3:")
            "nothing" -> listOf("--as=unlimited:", "--nofile=1000:")
            else -> error(resource)
        }
        assertEquals(0, ProcessBuilder(listOf("prlimit", "--pid", "$pid") + limits).inheritIO().start().waitFor())
    }
}
