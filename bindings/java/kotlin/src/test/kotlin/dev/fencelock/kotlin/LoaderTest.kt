package dev.fencelock.kotlin

import java.io.File
import java.nio.file.Files
import java.nio.file.Path
import java.nio.file.attribute.PosixFilePermissions
import kotlinx.coroutines.runBlocking
import org.junit.jupiter.api.Assertions.assertEquals
import org.junit.jupiter.api.Assertions.assertTrue
import org.junit.jupiter.api.Assumptions.assumeTrue
import org.junit.jupiter.api.Test
import org.junit.jupiter.api.io.TempDir

private const val NOEXEC = "/dev/shm"

/** Even root can't create a file here. */
private const val UNWRITABLE = "/proc"

/** Tests the loading of the native library, also on machines that make it hard. */
class LoaderTest {
    @TempDir
    lateinit var folder: File

    /** Calls each entry point of the library, and prints "ok" or the error. */
    internal object Main {
        @JvmStatic
        fun main(arguments: Array<String>) {
            for (call in listOf({ runBlocking { Fencelock.connect("memory:") } }, { Fencelock.version })) {
                println(runCatching(call).exceptionOrNull() ?: "ok")
            }
            check(System.getProperty("jna.tmpdir") == null)
        }
    }

    /** Returns the outcome, which must be the same for all calls. No file may stay behind. */
    private fun run(prefix: List<String>, vararg options: String): String =
        Program(prefix + javaCommand(Main::class.java, *options)).use { jvm ->
            val (first, second) = jvm.end(0).lines()
            assertEquals(first, second)
            assertEquals(emptyList<String>(), folder.list()!!.toList())
            first
        }

    /** Returns the start of a command for which [NOEXEC] is mounted noexec. */
    private fun withNoexec(): List<String> {
        if (Regex(" $NOEXEC \\S+ \\S*noexec") in File("/proc/mounts").readText()) return emptyList()
        val mount = "mount -t tmpfs -o noexec none $NOEXEC"
        val canMount = ProcessBuilder("sh", "-c", "unshare -rm $mount").start().waitFor() == 0
        assumeTrue(canMount, "this machine has no noexec mount, and doesn't allow one")
        return listOf("unshare", "-rm", "sh", "-c", "$mount && exec \"$@\"", "sh")
    }

    private fun assertContains(text: String, vararg parts: String) = assertTrue(parts.all { it in text }, text)

    @Test
    fun theFolderIsPrivate() {
        val error = tryLoading {
            val permissions = Files.getPosixFilePermissions(Path.of(System.getProperty("jna.tmpdir")))
            assertEquals("rwx------", PosixFilePermissions.toString(permissions))
        }
        assertEquals(null, error)
    }

    @Test
    fun aNoexecFolderGivesAnErrorWithTheCure() {
        val error = run(withNoexec(), "-Djava.io.tmpdir=$NOEXEC", "-Duser.home=?")
        assertContains(error, "UnsatisfiedLinkError", "$NOEXEC (mounted noexec)", "fencelock.tmpdir")
    }

    @Test
    fun theHomeFolderReplacesANoexecFolder() {
        assertEquals("ok", run(withNoexec(), "-Djava.io.tmpdir=$NOEXEC", "-Duser.home=$folder"))
    }

    @Test
    fun thePropertyChoosesTheOnlyFolder() {
        assertEquals("ok", run(emptyList(), "-Djava.io.tmpdir=$UNWRITABLE", "-Duser.home=?", "-Dfencelock.tmpdir=$folder"))
        val error = run(emptyList(), "-Duser.home=$folder", "-Dfencelock.tmpdir=$UNWRITABLE")
        assertContains(error, "$UNWRITABLE (not writable", "fencelock.tmpdir")
    }

    @Test
    fun aMissingLibraryGivesAnErrorWithThePlatformAndTheCure() {
        assertContains(run(emptyList(), "-Dos.arch=vax"), "linux-vax", "make uniffi", "container")
    }
}
