package dev.fencelock.kotlin

import java.nio.file.Path
import java.util.UUID
import kotlin.time.Duration
import kotlin.time.Duration.Companion.milliseconds
import kotlin.time.Duration.Companion.nanoseconds
import kotlin.time.TimeMark
import kotlin.time.TimeSource
import kotlinx.coroutines.CoroutineScope
import kotlinx.coroutines.CoroutineStart
import kotlinx.coroutines.Deferred
import kotlinx.coroutines.SupervisorJob
import kotlinx.coroutines.async
import kotlinx.coroutines.cancelAndJoin
import kotlinx.coroutines.delay
import kotlinx.coroutines.job
import kotlinx.coroutines.withTimeoutOrNull
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertNull
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Assertions.fail
import tools.jackson.databind.JsonNode

/** The state of one conformance case, and the steps that change it. */
internal class CaseRunner(backend: String, directory: Path, scope: CoroutineScope) {
    companion object {
        private val STEPS = mapOf<String, suspend CaseRunner.(JsonNode) -> Unit>(
            "connect" to { connect(it) },
            "close" to { client(it).shutdown() },
            "force_close" to { client(it).forceClose() },
            "lock" to { lock(it) },
            "lock_all" to { step ->
                locks[step.name] = client(step).lockAll(step["names"].strings, timeout = step.limit)
            },
            "acquire" to { storeLease(it.name, lockOf(it).acquire(it.limit)) },
            "try_acquire" to { step ->
                val lease = lockOf(step).tryAcquire()
                lease?.let { storeLease(step.name, it) }
                expect(step, lease != null)
            },
            "start_acquire" to { step ->
                // As in the other languages, the wait has begun when this step ends.
                waiting[step.name] = backgroundCalls.async(start = CoroutineStart.UNDISPATCHED) {
                    lockOf(step).acquire(step.limit)
                }
            },
            "await_acquire" to { step ->
                val name = step["lease"].asString()
                storeLease(name, waiting.remove(name)!!.await())
            },
            "cancel_acquire" to { step ->
                val wait = waiting.remove(step["lease"].asString())!!
                assertTrue(wait.isActive, "it had ended")
                wait.cancelAndJoin()
            },
            "release" to { lease(it).release() },
            "drop" to { fail<Unit>("a collector decides when; no capability") },
            "renew" to { lease(it).renew() },
            "detach" to { detached[it.name] = lease(it).detach() },
            "resume" to { step ->
                val text = step["text"]?.asString() ?: detached.getValue(step["detached"].asString())
                storeLease(step.name, client(step).resume(text))
            },
            "check" to { lease(it).check() },
            "held" to { expect(it, lease(it).isHeld) },
            "is_lost" to { expect(it, lease(it).isLost) },
            "wait_lost" to { step ->
                val limit = if (step.has("within_ms")) time(step["within_ms"]) else HANG_TIMEOUT
                expect(step, withTimeoutOrNull(limit) { lease(step).awaitLost() } ?: false)
            },
            "remaining" to {
                within(lease(it).remaining, it["at_least_ms"], it["at_most_ms"])
            },
            "token" to { step ->
                val ours = tokens.getValue(step["lease"].asString())
                step["greater_than"].forEach { assertTrue(ours > tokens.getValue(it.asString()), it.asString()) }
            },
            "tokens" to { step ->
                assertEquals(step["names"].strings, lease(step).tokens.keys.toList())
            },
            "inspect" to { assertInfo(it.path("shows"), inspectName(it)) },
            "wait_until" to { waitUntil(it) },
            "list" to { step ->
                val byBytes = Comparator<String> { a, b ->
                    java.util.Arrays.compareUnsigned(a.toByteArray(), b.toByteArray())
                }
                val actual = client(step).list().map { it.name }.sortedWith(byBytes)
                assertEquals(step.path("names").strings, actual)
            },
            "force_release" to { step ->
                val (client, name) = client(step) to step["name"].asString()
                val token = step["token"]?.let { tokens[it.asString()] ?: it.asLong().toULong() }
                expect(step, if (token == null) client.forceRelease(name) else client.forceRelease(name, token))
            },
            "sleep" to { delay(time(it["ms"])) },
            "stopwatch" to { stopwatches[it.name] = TimeSource.Monotonic.markNow() },
            "elapsed" to {
                val actual = stopwatches.getValue(it["since"].asString()).elapsedNow()
                within(actual, it["at_least_ms"], it["at_most_ms"])
            },
            "redis" to { step ->
                val words = step["arguments"].strings.toTypedArray()
                redis(server("redis"), step["command"].asString(), prefix + step["name"].asString(), *words)
            },
        )

        private val JsonNode.strings: List<String> get() = values().map { it.asString() }

        private val JsonNode.name: String get() = this["as"].asString()

        private val JsonNode.limit: Duration?
            get() = if (hasNonNull("timeout_ms")) time(this["timeout_ms"]) else null

        private fun time(millis: JsonNode): Duration {
            if (millis.isString) {
                assertEquals("max", millis.asString(), "no time that Kotlin has")
                // This is the greatest finite duration.
                return (Long.MAX_VALUE / 2 - 1).milliseconds
            }
            val nanos = millis.decimalValue().movePointRight(6)
            return if (nanos.precision() <= 18) nanos.longValueExact().nanoseconds else nanos.toDouble().nanoseconds
        }

        private fun within(actual: Duration, least: JsonNode, most: JsonNode) =
            assertTrue(actual >= time(least) && actual <= time(most)) { "$actual is not $least to $most ms" }

        private fun expect(step: JsonNode, actual: Boolean) {
            if (!step.has("error")) assertEquals(step["expect"].asBoolean(), actual)
        }
    }

    private val prefix = "conformance-${UUID.randomUUID()}:"
    private val url =
        if (backend == "redis") withQuery(server("redis"), "fl.prefix=$prefix") else url(backend, directory)
    private val clients = mutableMapOf<String, Fencelock>()
    private val allClients = mutableListOf<Fencelock>()
    private val locks = mutableMapOf<String, Lock>()
    private val leases = mutableMapOf<String, Lease>()
    private val tokens = mutableMapOf<String, ULong>()
    private val waiting = mutableMapOf<String, Deferred<Lease>>()
    private val detached = mutableMapOf<String, String>()
    private val stopwatches = mutableMapOf<String, TimeMark>()

    /** Runs the calls that a step starts. A call that fails doesn't cancel the others. */
    private val backgroundCalls = CoroutineScope(scope.coroutineContext + SupervisorJob(scope.coroutineContext.job))

    suspend fun close() {
        backgroundCalls.coroutineContext.job.cancelAndJoin()
        allClients.forEach { it.forceClose() }
    }

    /** Executes a step and checks its outcome. */
    suspend fun runStep(step: JsonNode) {
        try {
            STEPS.getValue(step["do"].asString())(this, step)
        } catch (error: FencelockException) {
            if (!step.has("error")) throw error
            assertError(step, error)
            return
        }
        assertTrue(!step.has("error"), "it succeeded")
    }

    private fun client(step: JsonNode) = clients.getValue(step["client"].asString())

    private fun lease(step: JsonNode) = leases.getValue(step["lease"].asString())

    private fun lockOf(step: JsonNode) = locks.getValue(step["lock"].asString())

    private fun storeLease(name: String, lease: Lease) {
        tokens[name] = lease.token
        leases[name] = lease
    }

    private suspend fun connect(step: JsonNode) {
        var to: String? = null
        if (!step.has("url") || !step["url"].isNull) {
            to = if (step.has("url")) step["url"].asString() else url
            if (step.has("query")) to = withQuery(to, step["query"].asString())
            if (step.has("credentials")) to = to.replaceFirst("://", "://${step["credentials"].asString()}@")
        }
        val client = Fencelock.connect(
            to,
            connectTimeout = step["connect_timeout_ms"]?.let(::time),
            requestTimeout = step["request_timeout_ms"]?.let(::time),
            prefix = step["prefix"]?.let(JsonNode::asString),
            collection = step["collection"]?.let(JsonNode::asString),
            root = step["root"]?.let(JsonNode::asString),
            nodeLayout = step["node_layout"]?.let(JsonNode::asString),
        )
        allClients += client
        clients[step.name] = client
    }

    private fun lock(step: JsonNode) {
        val unread = step["options"].strings.toMutableSet()
        fun option(key: String) = step[key].also { unread -= key }
        locks[step.name] = client(step).lock(
            step["name"].asString(),
            ttl = option("ttl_ms")?.let(::time),
            renew = option("renew")?.asBoolean() ?: true,
            maxHold = option("max_hold_ms")?.let(::time),
            minHold = option("min_hold_ms")?.let(::time),
            limit = option("limit")?.asInt(),
            fair = option("fair")?.asBoolean() ?: false,
            shared = option("shared")?.asBoolean() ?: false,
            metadata = option("metadata")?.asString(),
            group = option("group")?.asString(),
            timeout = option("timeout_ms")?.let { step.limit },
        )
        assertEquals(emptySet<String>(), unread, "unknown options")
    }

    private suspend fun inspectName(step: JsonNode): LockInfo {
        val name = step["name"].asString()
        val info = client(step).inspect(name)
        assertEquals(name, info.name)
        return info
    }

    private suspend fun waitUntil(step: JsonNode) {
        val start = TimeSource.Monotonic.markNow()
        while (true) {
            try {
                return assertInfo(step["shows"], inspectName(step))
            } catch (notYet: AssertionError) {
                if (start.elapsedNow() > HANG_TIMEOUT) throw notYet
            }
            delay(5.milliseconds)
        }
    }

    // Checks.

    private fun assertError(step: JsonNode, error: FencelockException) {
        assertEquals(step["error"].asString(), error.code, error.message)
        for (part in step.path("says")) {
            assertTrue(part.asString() in error.message!!, error.message)
        }
        for (part in step.path("hides")) {
            val shown = generateSequence<Throwable>(error) { it.cause }
            assertTrue(shown.none { part.asString() in it.toString() }, "it shows what it must not")
        }
    }

    private fun assertInfo(shows: JsonNode, info: LockInfo) {
        for ((key, expected) in shows.properties()) assertInfo(key, expected, info)
    }

    private fun assertInfo(key: String, expected: JsonNode, info: LockInfo) {
        val id = Regex("[0-9a-f]{32}")
        when (key) {
            "state" -> assertEquals(expected.asString(), info.state.name.lowercase())
            "owner" -> when {
                expected.isNull -> assertNull(info.owner)
                expected.asString() == "id" -> assertTrue(id.matches(info.owner!!), info.owner)
                else -> assertEquals(expected.asString(), info.owner)
            }
            "token" -> assertEquals(if (expected.isNull) null else tokens.getValue(expected.asString()), info.token)
            "metadata" -> assertEquals(if (expected.isNull) null else expected.asString(), info.metadata)
            "metadata_says" -> expected.forEach { assertTrue(it.asString() in info.metadata!!, info.metadata) }
            "held_ms" -> assertTime(expected, info.held)
            "ttl_left_ms" -> assertTime(expected, info.ttlLeft)
            "holders" ->
                assertEquals(expected.values().map { tokens.getValue(it.asString()) }, info.holders.map { it.token })
            "limits" ->
                assertEquals(expected.values().map { if (it.isNull) null else it.asInt() }, info.holders.map { it.limit })
            "queue_length" -> assertEquals(expected.asInt(), info.queue.size)
            "queue_metadata" -> assertEquals(expected.strings, info.queue.map { it.metadata })
            "queue_owners" -> {
                assertEquals("ids", expected.asString())
                val owners = (info.queue.map { it.owner } + info.owner!!).toSet()
                assertEquals(info.queue.size + 1, owners.size)
                assertTrue(owners.all(id::matches))
            }
            "queue_waiting_ms" -> info.queue.forEach { assertTime(expected, it.waiting) }
            else -> fail<Unit>("unknown key $key")
        }
    }

    private fun assertTime(expected: JsonNode, actual: Duration?) {
        if (expected.isNull) assertNull(actual) else within(requireNotNull(actual), expected[0], expected[1])
    }
}
