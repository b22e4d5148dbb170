package dev.fencelock.kotlin

import java.io.File
import kotlin.time.Duration.Companion.seconds
import kotlinx.coroutines.DelicateCoroutinesApi
import kotlinx.coroutines.GlobalScope
import kotlinx.coroutines.delay
import kotlinx.coroutines.launch
import kotlinx.coroutines.runBlocking

/**
 * The programs that [ExitTest] runs, each in a separate JVM. Their arguments are the program and
 * the URL.
 */
internal object Programs {
    /** Keeps objects reachable, so that the garbage collector doesn't free them. */
    private val reachable = mutableListOf<Any>()

    @JvmStatic
    @OptIn(DelicateCoroutinesApi::class)
    fun main(arguments: Array<String>) {
        runBlocking {
            val client = Fencelock.connect(arguments[1])
            reachable += client
            val lock = client.lock("a", ttl = 10.seconds)
            val lease = lock.acquire()
            reachable += lease
            when (arguments[0]) {
                "held" -> {}
                "waits" -> {
                    repeat(3) { GlobalScope.launch { lock.acquire() } }
                    awaitQueued(client, "a", 3)
                }
                "working" -> {
                    repeat(4) {
                        GlobalScope.launch { while (true) client.lock("b/${it % 3}").withLock { } }
                    }
                    delay(100)
                }
                "exit" -> {
                    GlobalScope.launch { if (lease.awaitLost()) println("lost") }
                    println(System.currentTimeMillis())
                    System.exit(0)
                }
                "hook" -> Runtime.getRuntime().addShutdownHook(
                    Thread {
                        lease.check()
                        lease.close()
                        println("unlocked")
                    },
                )
                "unhandled" -> {
                    // As Spring Boot does before it closes its beans.
                    java.util.logging.LogManager.getLogManager().reset()
                    System.setErr(System.out)
                    client.close()
                    System.`in`.read()
                }
                "turns" -> while (true) {
                    repeat(1000) { client.lock("b").acquire().release() }
                    System.gc()
                    val status = File("/proc/self/status").readLines()
                    println(status.first { it.startsWith("VmRSS") }.filter(Char::isDigit))
                }
                "block" -> lease.use {
                    println("held")
                    System.`in`.read()
                }
                "sleeping" -> {
                    println("held")
                    System.`in`.read()
                }
                else -> error(arguments[0])
            }
            println(System.currentTimeMillis())
        }
    }
}
