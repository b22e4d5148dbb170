package dev.fencelock.kotlin

import com.fasterxml.jackson.databind.JsonNode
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

/** The state of one conformance case, and the steps that change it. */
internal class World(backend: String, directory: Path, scope: CoroutineScope) {
    companion object {
        private val STEPS = mapOf<String, suspend World.(JsonNode) -> Unit>(
            "connect" to { connect(it) },
            "close" to { client(it).shutdown() },
            "lock" to { lock(it) },
            "lock_all" to { step ->
                locks[step.name] = client(step).lockAll(step["names"].map(JsonNode::asText), timeout = step.limit)
            },
            "acquire" to { keep(it.name, lockOf(it).acquire(it.limit)) },
            "try_acquire" to { step ->
                val lease = lockOf(step).tryAcquire()
                lease?.let { keep(step.name, it) }
                expect(step, lease != null)
            },
            "start_acquire" to { step ->
                // As in the other languages, the wait has begun when this step ends.
                waiting[step.name] = starts.async(start = CoroutineStart.UNDISPATCHED) {
                    lockOf(step).acquire(step.limit)
                }
            },
            "await_acquire" to { step ->
                val name = step["lease"].asText()
                keep(name, waiting.remove(name)!!.await())
            },
            "cancel_acquire" to { step ->
                val wait = waiting.remove(step["lease"].asText())!!
                assertTrue(wait.isActive, "it had ended")
                wait.cancelAndJoin()
            },
            "release" to { lease(it).release() },
            "drop" to { fail<Unit>("a collector decides when; no capability") },
            "renew" to { lease(it).renew() },
            "check" to { lease(it).check() },
            "held" to { expect(it, lease(it).isHeld) },
            "is_lost" to { expect(it, lease(it).isLost) },
            "wait_lost" to { step ->
                val limit = if (step.has("within_ms")) time(step["within_ms"]) else LIMIT
                expect(step, withTimeoutOrNull(limit) { lease(step).lost() } ?: false)
            },
            "remaining" to {
                within(lease(it).remaining, it["at_least_ms"], it["at_most_ms"])
            },
            "token" to { step ->
                val ours = tokens.getValue(step["lease"].asText())
                step["greater_than"].forEach { assertTrue(ours > tokens.getValue(it.asText()), it.asText()) }
            },
            "tokens" to { step ->
                assertEquals(step["names"].map(JsonNode::asText), lease(step).tokens.keys.toList())
            },
            "inspect" to { judgeInfo(it.path("shows"), look(it)) },
            "wait_until" to { waitUntil(it) },
            "list" to { step ->
                val byBytes = Comparator<String> { a, b ->
                    java.util.Arrays.compareUnsigned(a.toByteArray(), b.toByteArray())
                }
                val found = client(step).list().map { it.name }.sortedWith(byBytes)
                assertEquals(step.path("names").map(JsonNode::asText), found)
            },
            "force_release" to {
                expect(it, client(it).forceRelease(it["name"].asText()))
            },
            "sleep" to { delay(time(it["ms"])) },
            "stopwatch" to { stopwatches[it.name] = TimeSource.Monotonic.markNow() },
            "elapsed" to {
                val found = stopwatches.getValue(it["since"].asText()).elapsedNow()
                within(found, it["at_least_ms"], it["at_most_ms"])
            },
            "redis" to { step ->
                val words = step["arguments"].map(JsonNode::asText).toTypedArray()
                redis(server("redis"), step["command"].asText(), prefix + step["name"].asText(), *words)
            },
        )

        private val JsonNode.name: String get() = this["as"].asText()

        private val JsonNode.limit: Duration?
            get() = if (hasNonNull("timeout_ms")) time(this["timeout_ms"]) else null

        private fun time(millis: JsonNode): Duration {
            if (millis.isTextual) {
                assertEquals("max", millis.asText(), "no time that Kotlin has")
                // This is the greatest finite duration.
                return (Long.MAX_VALUE / 2 - 1).milliseconds
            }
            val nanos = millis.decimalValue().movePointRight(6)
            return if (nanos.precision() <= 18) nanos.longValueExact().nanoseconds else nanos.toDouble().nanoseconds
        }

        private fun within(found: Duration, least: JsonNode, most: JsonNode) =
            assertTrue(found >= time(least) && found <= time(most)) { "$found is not $least to $most ms" }

        private fun expect(step: JsonNode, found: Boolean) {
            if (!step.has("error")) assertEquals(step["expect"].asBoolean(), found)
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
    private val stopwatches = mutableMapOf<String, TimeMark>()

    /** Runs the calls that a step starts. A call that fails doesn't cancel the others. */
    private val starts = CoroutineScope(scope.coroutineContext + SupervisorJob(scope.coroutineContext.job))

    suspend fun close() {
        starts.coroutineContext.job.cancelAndJoin()
        allClients.forEach { it.shutdown() }
    }

    /** Executes a step and checks its outcome. */
    suspend fun judged(step: JsonNode) {
        try {
            STEPS.getValue(step["do"].asText())(this, step)
        } catch (error: FencelockException) {
            if (!step.has("error")) throw error
            judgeError(step, error)
            return
        }
        assertTrue(!step.has("error"), "it succeeded")
    }

    private fun client(step: JsonNode) = clients.getValue(step["client"].asText())

    private fun lease(step: JsonNode) = leases.getValue(step["lease"].asText())

    private fun lockOf(step: JsonNode) = locks.getValue(step["lock"].asText())

    private fun keep(name: String, lease: Lease) {
        tokens[name] = lease.token
        leases[name] = lease
    }

    private suspend fun connect(step: JsonNode) {
        var to: String? = null
        if (!step.has("url") || !step["url"].isNull) {
            to = if (step.has("url")) step["url"].asText() else url
            if (step.has("query")) to = withQuery(to, step["query"].asText())
            if (step.has("credentials")) to = to.replaceFirst("://", "://${step["credentials"].asText()}@")
        }
        val client = Fencelock.connect(
            to,
            connectTimeout = step["connect_timeout_ms"]?.let(::time),
            requestTimeout = step["request_timeout_ms"]?.let(::time),
            prefix = step["prefix"]?.let(JsonNode::asText),
            collection = step["collection"]?.let(JsonNode::asText),
            root = step["root"]?.let(JsonNode::asText),
            nodeLayout = step["node_layout"]?.let(JsonNode::asText),
        )
        allClients += client
        clients[step.name] = client
    }

    private fun lock(step: JsonNode) {
        locks[step.name] = client(step).lock(
            step["name"].asText(),
            ttl = step["ttl_ms"]?.let(::time),
            renew = step["renew"]?.asBoolean() ?: true,
            maxHold = step["max_hold_ms"]?.let(::time),
            minHold = step["min_hold_ms"]?.let(::time),
            limit = step["limit"]?.asInt(),
            shared = step["shared"]?.asBoolean() ?: false,
            metadata = step["metadata"]?.let(JsonNode::asText),
            timeout = step.limit,
        )
    }

    private suspend fun look(step: JsonNode): LockInfo {
        val name = step["name"].asText()
        val info = client(step).inspect(name)
        assertEquals(name, info.name)
        return info
    }

    private suspend fun waitUntil(step: JsonNode) {
        val start = TimeSource.Monotonic.markNow()
        while (true) {
            try {
                return judgeInfo(step["shows"], look(step))
            } catch (notYet: AssertionError) {
                if (start.elapsedNow() > LIMIT) throw notYet
            }
            delay(5.milliseconds)
        }
    }

    // Checks.

    private fun judgeError(step: JsonNode, error: FencelockException) {
        assertEquals(step["error"].asText(), error.code, error.message)
        for (part in step.path("says")) {
            assertTrue(part.asText() in error.message!!, error.message)
        }
        for (part in step.path("hides")) {
            val shown = generateSequence<Throwable>(error) { it.cause }
            assertTrue(shown.none { part.asText() in it.toString() }, "it shows what it must not")
        }
    }

    private fun judgeInfo(shows: JsonNode, info: LockInfo) {
        for ((key, wanted) in shows.properties()) judgeInfo(key, wanted, info)
    }

    private fun judgeInfo(key: String, wanted: JsonNode, info: LockInfo) {
        val id = Regex("[0-9a-f]{32}")
        when (key) {
            "state" -> assertEquals(wanted.asText(), info.state.name.lowercase())
            "owner" -> when {
                wanted.isNull -> assertNull(info.owner)
                wanted.asText() == "id" -> assertTrue(id.matches(info.owner!!), info.owner)
                else -> assertEquals(wanted.asText(), info.owner)
            }
            "token" -> assertEquals(if (wanted.isNull) null else tokens.getValue(wanted.asText()), info.token)
            "metadata" -> assertEquals(if (wanted.isNull) null else wanted.asText(), info.metadata)
            "metadata_says" -> wanted.forEach { assertTrue(it.asText() in info.metadata!!, info.metadata) }
            "held_ms" -> judgeTime(wanted, info.held)
            "ttl_left_ms" -> judgeTime(wanted, info.ttlLeft)
            "holders" ->
                assertEquals(wanted.map { tokens.getValue(it.asText()) }, info.holders.map { it.token })
            "limits" ->
                assertEquals(wanted.map { if (it.isNull) null else it.asInt() }, info.holders.map { it.limit })
            "queue_length" -> assertEquals(wanted.asInt(), info.queue.size)
            "queue_metadata" -> assertEquals(wanted.map(JsonNode::asText), info.queue.map { it.metadata })
            "queue_owners" -> {
                assertEquals("ids", wanted.asText())
                val owners = (info.queue.map { it.owner } + info.owner!!).toSet()
                assertEquals(info.queue.size + 1, owners.size)
                assertTrue(owners.all(id::matches))
            }
            "queue_waiting_ms" -> info.queue.forEach { judgeTime(wanted, it.waiting) }
            else -> fail<Unit>("unknown key $key")
        }
    }

    private fun judgeTime(wanted: JsonNode, found: Duration?) {
        if (wanted.isNull) assertNull(found) else within(requireNotNull(found), wanted[0], wanted[1])
    }
}
