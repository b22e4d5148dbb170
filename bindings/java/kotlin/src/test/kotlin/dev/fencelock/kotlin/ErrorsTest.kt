package dev.fencelock.kotlin

import java.io.IOException
import java.net.InetAddress
import java.net.ServerSocket
import java.util.UUID
import kotlin.concurrent.thread
import kotlin.time.Duration
import kotlinx.coroutines.CancellationException
import kotlinx.coroutines.awaitCancellation
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertFalse
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Test

/** No error has the words that Spring takes for an HTTP client that has left, and answers with 200. */
class ErrorsTest {
    private fun assertReworded(expected: String, error: Throwable) {
        val message = generateSequence(error) { it.cause }.last().message.orEmpty()
        assertFalse("broken pipe" in message.lowercase() || "connection reset" in message.lowercase(), message)
        assertTrue(expected in message, message)
    }

    @Test
    fun aBackendThatResetsItsConnections() = test {
        ServerSocket(0, 50, InetAddress.getByName("127.0.0.1")).use { redis ->
            thread {
                while (!redis.isClosed) {
                    try {
                        redis.accept().use {
                            it.setSoLinger(true, 0)
                            it.getInputStream().read()
                        }
                    } catch (_: IOException) {
                        // The client has given up, or the test has ended.
                    }
                }
            }
            val error = assertFails<UnavailableException> {
                Fencelock.connect("redis://127.0.0.1:${redis.localPort}", HANG_TIMEOUT, HANG_TIMEOUT)
            }
            assertReworded("Connection-reset by peer", error)
        }
    }

    @Test
    fun aTimeoutWithTheWordsInItsNameAndMetadata() = test {
        connected("memory:${UUID.randomUUID()}") { client ->
            // The lower case of the Kelvin sign is k.
            val lock = client.lock("Bro\u212Aen pipe", metadata = "CONNECTION RESET BY PEER")
            val error = lock.withLock { assertFails<LockTimeoutException> { lock.acquire(Duration.ZERO) } }
            assertReworded("Bro\u212Aen-pipe", error)
            assertEquals("CONNECTION RESET BY PEER", error.holder?.metadata)
        }
    }

    @Test
    fun aLossThatTheBodyWrapsInItsOwnError() = test {
        connected("memory:${UUID.randomUUID()}") { client ->
            val error = assertFails<IOException> {
                client.lock("broken pipe").withLock { lease ->
                    try {
                        client.forceRelease(lease.name)
                        // The renewal finds the loss.
                        runCatching { lease.renew() }
                        awaitCancellation()
                    } catch (loss: CancellationException) {
                        throw IOException("not paid", loss)
                    }
                }
            }
            assertReworded("broken-pipe", error)
        }
    }
}
