package dev.fencelock.kotlin

import java.util.concurrent.CompletableFuture
import java.util.logging.LogRecord
import java.util.logging.Logger
import java.util.logging.StreamHandler
import kotlinx.coroutines.Dispatchers
import kotlinx.coroutines.async
import kotlinx.coroutines.runBlocking
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertSame
import org.junit.jupiter.api.Test

/** User code on a native thread has a context class loader, and the user's own threads keep theirs. */
class ClassLoaderTest {
    private val expected = "fencelock" to Fencelock::class.java.classLoader

    private fun threadAndLoader() = Thread.currentThread().run { name.substringBefore(" ") to contextClassLoader }

    /** WebFlux runs its suspend functions unconfined. */
    @Test
    fun anUnconfinedBlockHasAClassLoader() = test {
        connected("memory:") { client ->
            val taken = client.lock("a").acquire()
            val seen = async(Dispatchers.Unconfined) { client.lock("a").withLock { threadAndLoader() } }
            awaitQueued(client, "a", 1)
            taken.release()
            assertEquals(expected, seen.await())
        }
    }

    @Test
    fun aLogHandlerHasAClassLoader() = test {
        val seen = CompletableFuture<Pair<String, ClassLoader?>>()
        val handler = object : StreamHandler() {
            override fun publish(record: LogRecord) {
                if ("loader-log" in record.message) seen.complete(threadAndLoader())
            }
        }
        val logger = Logger.getLogger("dev.fencelock").apply { addHandler(handler) }
        try {
            connected("memory:") { client ->
                val lease = client.lock("loader-log").acquire()
                client.shutdown()
                assertEquals(expected, seen.join())
                lease.release()
            }
        } finally {
            logger.removeHandler(handler)
        }
    }

    @Test
    fun aThreadOfTheUserKeepsItsClassLoader() {
        val caller = Thread.currentThread()
        val before = caller.contextClassLoader
        val own = object : ClassLoader(before) {}
        caller.contextClassLoader = own
        try {
            runBlocking { connected("memory:") { client -> client.lock("a").withLock { } } }
            assertSame(own, caller.contextClassLoader)
        } finally {
            caller.contextClassLoader = before
        }
    }
}
