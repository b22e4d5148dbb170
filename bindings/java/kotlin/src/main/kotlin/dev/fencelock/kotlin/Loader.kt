package dev.fencelock.kotlin

import com.sun.jna.Platform
import java.io.File
import java.io.FileInputStream
import java.io.IOException
import java.nio.file.Files
import java.nio.file.attribute.PosixFilePermission.GROUP_WRITE
import java.nio.file.attribute.PosixFilePermission.OTHERS_WRITE
import java.util.concurrent.Semaphore
import kotlin.concurrent.thread

/** JNA copies its own native library and fencelock's into the folder that this property names. */
private const val JNA_FOLDER = "jna.tmpdir"

/** JNA opens jars and files while it loads, runs `ldconfig`, and starts a thread. */
private const val DESCRIPTORS_TO_LOAD = 16
private const val THREADS_TO_LOAD = 3

/**
 * Throws if the process is short of file descriptors or threads. JNA loads in class initializers,
 * which the JVM never runs again after a failure, so a brief shortage would break JNA for good.
 */
internal fun requireRoomToLoad() {
    // A system without this file has no native library either, and a later error says so.
    val file = File("/dev/null").takeIf(File::exists) ?: return
    val streams = mutableListOf<FileInputStream>()
    val end = Semaphore(0)
    try {
        repeat(DESCRIPTORS_TO_LOAD) { streams += FileInputStream(file) }
        repeat(THREADS_TO_LOAD) { thread(isDaemon = true, name = "fencelock-probe") { end.acquireUninterruptibly() } }
    } catch (shortage: IOException) {
        throw UnsatisfiedLinkError("fencelock can't load its native library now, because it can't open a file: $shortage")
    } finally {
        end.release(THREADS_TO_LOAD)
        streams.forEach(FileInputStream::close)
    }
}

/**
 * Runs the first native call, for which JNA gets a private folder that allows execution. Returns an
 * error with the fix if the library doesn't load, or else null.
 */
internal fun tryLoading(firstCall: () -> Unit): UnsatisfiedLinkError? = synchronized(JNA_FOLDER) {
    // All class loaders share the property, and also the string that serves as its lock.
    val previous = System.getProperty(JNA_FOLDER)
    val problems = mutableListOf<String>()
    val folder = parents().firstNotNullOfOrNull { createPrivateFolder(it, problems) }
    try {
        // Without a folder, JNA may still find installed libraries, but must not copy any.
        System.setProperty(JNA_FOLDER, folder?.path ?: "/dev/null")
        firstCall()
        null
    } catch (error: LinkageError) {
        UnsatisfiedLinkError(explain(error, problems.takeIf { folder == null })).apply { initCause(error) }
    } finally {
        if (previous == null) System.clearProperty(JNA_FOLDER) else System.setProperty(JNA_FOLDER, previous)
        folder?.delete()
    }
}

/** Returns the places for the private folder, in the order in which to try them. */
private fun parents(): List<String> {
    val chosen = System.getProperty("fencelock.tmpdir") ?: System.getProperty(JNA_FOLDER)
    if (chosen != null) return listOf(chosen)
    return listOfNotNull(System.getProperty("java.io.tmpdir"), System.getProperty("user.home").takeIf(::onlyOwnerCanWrite))
}

/** Returns false if other users could replace a file in the folder. */
private fun onlyOwnerCanWrite(folder: String): Boolean = runCatching {
    Files.getPosixFilePermissions(File(folder).toPath()).none { it == GROUP_WRITE || it == OTHERS_WRITE }
}.getOrDefault(false)

/** Returns a new folder that allows execution, or else null after adding the reason to [problems]. */
private fun createPrivateFolder(parent: String, problems: MutableList<String>): File? {
    var folder: File? = null
    try {
        folder = Files.createTempDirectory(File(parent).toPath(), "fencelock-").toFile()
        val probe = File.createTempFile("probe", null, folder)
        val isNoexec = probe.setExecutable(true) && !probe.canExecute()
        probe.delete()
        if (!isNoexec) return folder
        problems += "$parent (mounted noexec)"
    } catch (error: IOException) {
        problems += "$parent (not writable: $error)"
    }
    folder?.delete()
    return null
}

private fun explain(error: LinkageError, folderProblems: List<String>?): String {
    val resource = "/${Platform.RESOURCE_PREFIX}/${System.mapLibraryName("fencelock_uniffi")}"
    return when {
        Library::class.java.getResource(resource) == null ->
            "fencelock has no native library for ${Platform.RESOURCE_PREFIX} in this jar. On Linux or macOS, build the " +
                "jar on this platform with `make uniffi`. Elsewhere, run your program in a Linux container or in WSL"
        folderProblems != null ->
            "fencelock can't load its native library from ${folderProblems.joinToString(" or ")}. Set the system " +
                "property fencelock.tmpdir to a writable folder that allows execution"
        else -> "fencelock can't load its native library, which needs glibc on Linux: $error"
    }
}
