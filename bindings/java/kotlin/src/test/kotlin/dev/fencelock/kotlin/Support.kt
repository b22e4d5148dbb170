package dev.fencelock.kotlin

import java.io.BufferedInputStream
import java.io.ByteArrayOutputStream
import java.io.File
import java.net.Socket
import java.net.URI
import java.nio.file.Path
import java.util.UUID
import java.util.concurrent.Executors
import java.util.concurrent.TimeUnit
import kotlin.time.Duration
import kotlin.time.Duration.Companion.milliseconds
import kotlin.time.Duration.Companion.seconds
import kotlin.time.TimeSource
import kotlinx.coroutines.CoroutineScope
import kotlinx.coroutines.asCoroutineDispatcher
import kotlinx.coroutines.delay
import kotlinx.coroutines.runBlocking
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Assumptions.assumeTrue

/**
 * The time limit for things that should happen at once. It is long because test machines are busy.
 */
internal val HANG_TIMEOUT = 20.seconds

internal val BACKENDS = listOf("memory", "file", "redis")

/** Returns the URL of a test server from the environment. */
internal fun server(backend: String): String = variable("FENCELOCK_TEST_${backend.uppercase()}_URL")

private fun variable(name: String): String {
    val value = System.getenv(name)
    requireOrSkip(!value.isNullOrEmpty(), "$name is not set")
    return value
}

/** Skips a test that lacks something. Under make, which provides everything, the test fails. */
internal fun requireOrSkip(isAvailable: Boolean, reason: String) {
    assumeTrue(isAvailable || System.getenv("FENCELOCK_TEST_TIER") != null, "$reason; run `make test-uniffi`")
    assertTrue(isAvailable, reason)
}

internal fun withQuery(url: String, query: String): String = url + (if ('?' in url) "&" else "?") + query

/** Returns a URL with a new, empty namespace. */
internal fun url(backend: String, directory: Path): String {
    val id = UUID.randomUUID()
    return when (backend) {
        "memory" -> "memory:$id"
        "file" -> "file://${directory.resolve("locks-$id")}"
        "redis" -> {
            // With the test kit's old start, no program warns about the grace period of a young Redis.
            redis(server(backend), "COPY", "fencelock:~fl1:r", "kotlin-$id:~fl1:r")
            withQuery(server(backend), "fl.prefix=kotlin-$id:")
        }
        else -> error(backend)
    }
}

/** Runs a test on separate threads, which no other test keeps busy. */
internal fun test(work: suspend CoroutineScope.() -> Unit) {
    Executors.newFixedThreadPool(THREADS).asCoroutineDispatcher().use { threads ->
        runBlocking(threads) { work() }
    }
}

internal const val THREADS = 4

internal suspend fun <T> connected(url: String, work: suspend (Fencelock) -> T): T {
    val client = Fencelock.connect(url)
    try {
        return work(client)
    } finally {
        client.forceClose()
    }
}

/** Returns as soon as the condition is true. */
internal suspend fun awaitTrue(condition: suspend () -> Boolean) {
    val start = TimeSource.Monotonic.markNow()
    while (!condition()) {
        assertTrue(start.elapsedNow() < HANG_TIMEOUT, "the expected state never came")
        delay(2.milliseconds)
    }
}

internal suspend fun awaitQueued(client: Fencelock, name: String, count: Int) =
    awaitTrue { client.inspect(name).queue.size == count }

internal suspend fun awaitFree(client: Fencelock, name: String) = awaitTrue {
    val info = client.inspect(name)
    info.state == LockInfo.State.FREE && info.queue.isEmpty()
}

internal inline fun <reified T : Throwable> assertFails(work: () -> Unit): T {
    try {
        work()
    } catch (error: Throwable) {
        assertTrue(error is T) { "not the expected error: ${error.stackTraceToString()}" }
        return error as T
    }
    throw AssertionError("it succeeded, and not with ${T::class.simpleName}")
}

/** Sends one command to a Redis server, and returns the raw reply. */
internal fun redis(url: String, vararg words: String): String {
    val server = URI.create(url)
    Socket(server.host, if (server.port < 0) 6379 else server.port).use { socket ->
        val request = ByteArrayOutputStream()
        request.writeBytes("*${words.size}\r\n".toByteArray())
        for (word in words) {
            val bytes = word.toByteArray()
            request.writeBytes("$${bytes.size}\r\n".toByteArray() + bytes + "\r\n".toByteArray())
        }
        socket.getOutputStream().write(request.toByteArray())
        val line = BufferedInputStream(socket.getInputStream()).bufferedReader().readLine()
        assertTrue(!line.startsWith("-"), line)
        return line
    }
}

/** A Redis server for a single test, which can stop it. */
internal class RedisServer : AutoCloseable {
    private val testkit = ProcessBuilder(variable("FENCELOCK_TEST_KIT"), "serve", "redis")
        .redirectError(ProcessBuilder.Redirect.INHERIT).start()
    val url: String = testkit.inputReader().readLine()

    /** Stops the server from replying. */
    fun freeze() = request("freeze")

    /** Restarts the server without its data. */
    fun restart() = request("restart")

    private fun request(word: String) {
        testkit.outputWriter().append("$word\n").flush()
        assertEquals("ok", testkit.inputReader().readLine())
    }

    override fun close() {
        testkit.outputStream.close()
        testkit.waitFor()
    }
}

/** A separate JVM that runs one of the [Programs]. */
internal class Program(command: List<String>) : AutoCloseable {
    constructor(vararg arguments: String) : this(javaCommand(Programs::class.java) + arguments)

    val process: Process = ProcessBuilder(command).apply { environment().remove("FENCELOCK_URL") }.start()

    fun line(): String? = output.readLine()

    fun signal(name: String) {
        val kill = ProcessBuilder("kill", "-$name", process.pid().toString()).start()
        assertEquals(0, kill.waitFor())
    }

    /** Waits for a silent exit with this code, and returns the rest of the output. */
    fun end(code: Int): String {
        val rest = output.readText().trimEnd()
        val errors = process.errorStream.bufferedReader().readText()
        assertTrue(process.waitFor(HANG_TIMEOUT.inWholeSeconds, TimeUnit.SECONDS), "it hangs")
        assertEquals("", errors)
        assertEquals(code, process.exitValue())
        return rest
    }

    private val output = process.inputStream.bufferedReader()

    override fun close() {
        process.destroyForcibly()
    }
}

internal fun javaCommand(main: Class<*>, vararg options: String): List<String> = listOf(
    System.getProperty("java.home") + File.separator + "bin" + File.separator + "java",
    // These options make the JVM start faster.
    "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx48m", "--enable-native-access=ALL-UNNAMED",
    *options, "-cp", System.getProperty("java.class.path"), main.name,
)

internal fun assertWithin(limit: Duration, found: Duration) {
    // The slack of 3 s is for busy machines.
    assertTrue(found < limit + 3.seconds) { "$found is more than $limit" }
}
