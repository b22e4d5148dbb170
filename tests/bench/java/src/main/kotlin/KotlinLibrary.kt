import dev.fencelock.kotlin.Fencelock
import kotlin.system.measureNanoTime
import kotlin.time.Duration.Companion.milliseconds
import kotlinx.coroutines.runBlocking

/** The features of fencelock's Kotlin client. */
class KotlinLibrary(url: String) : Driver.Library {
    private val client = runBlocking { Fencelock.connect(url) }
    private var ticks = 0

    override fun prepare(feature: String, names: List<String>): Driver.Operation {
        val name = names.first()
        val lock = client.lock(name, shared = feature == "reader", limit = Driver.PERMITS.takeIf { feature == "permit" })
        return when (feature) {
            "lock", "reader", "permit" -> Suspending { lock.withLock {} }
            "try" -> Suspending { check(lock.tryAcquire() == null) }
            "all" -> Suspending { client.lockAll(names).withLock {} }
            "tick" -> Suspending {
                client.lock("$name-${ticks++}", minHold = Driver.TTL_MS.milliseconds).tryAcquire()!!.release()
            }
            "detach" -> Suspending { client.resume(lock.acquire().detach()).release() }
            "inspect" -> Suspending { client.inspect(name) }
            "list" -> Suspending { check(client.list().size >= names.size) }
            else -> error("unknown feature $feature")
        }
    }
}

/** Runs all cycles in one coroutine, so that they don't pay for `runBlocking`. */
private class Suspending(private val body: suspend () -> Unit) : Driver.Operation {
    override fun run() = runBlocking { body() }

    override fun cycles(count: Int) = runBlocking { List(count) { measureNanoTime { body() } }.toString() }
}
