package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import dev.fencelock.jdbc.Fence;
import java.nio.MappedByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.ArrayList;
import java.util.List;
import java.util.stream.Stream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

/** Tests the loading of the native library, also on machines that make it hard. */
class LoaderTest {
    private static final String NOEXEC = "/dev/shm";

    /** Even root can't create a file here. */
    private static final String UNWRITABLE = "/proc";

    @TempDir
    Path folder;

    /** Calls each entry point of the library, and prints "ok" or the error. */
    static final class Main {
        public static void main(String[] arguments) {
            print(() -> Fencelock.connect("memory:"));
            print(() -> Fencelock.connectAsync("memory:", ClientOptions.defaults()));
            print(() -> Fence.createTable("h2"));
        }

        private static void print(Runnable call) {
            try {
                call.run();
                System.out.println("ok");
            } catch (UnsatisfiedLinkError e) {
                System.out.println(e.getMessage());
            }
        }
    }

    /** Returns the outcome, which must be the same for all calls. No file may stay behind. */
    private String run(List<String> prefix, String... options) throws Exception {
        List<String> command = new ArrayList<>(prefix);
        command.addAll(
                Support.Program.command(System.getProperty("java.class.path"), List.of(options), Main.class.getName()));
        try (Support.Program jvm = new Support.Program(command)) {
            List<String> lines = jvm.end(0).lines().toList();
            assertEquals(List.of(lines.get(0), lines.get(0), lines.get(0)), lines);
            try (Stream<Path> left = Files.list(folder)) {
                assertEquals(List.of(), left.toList());
            }
            return lines.get(0);
        }
    }

    /** Returns the start of a command for which {@link #NOEXEC} is mounted noexec. */
    private static List<String> withNoexec() throws Exception {
        if (Files.readString(Path.of("/proc/mounts")).matches("(?s).* " + NOEXEC + " \\S+ \\S*noexec.*")) {
            return List.of();
        }
        String mount = "mount -t tmpfs -o noexec none " + NOEXEC;
        assumeTrue(
                Support.run("sh", "-c", "unshare -rm " + mount) == 0,
                "this machine has no noexec mount, and doesn't allow one");
        return List.of("unshare", "-rm", "sh", "-c", mount + " && exec \"$@\"", "sh");
    }

    private static void assertContains(String text, String... parts) {
        for (String part : parts) {
            assertTrue(text.contains(part), text);
        }
    }

    @Test
    void anInterruptedThreadCanCopyTheLibrary() throws Exception {
        long size = NativeLoader.copyTo(folder.toString()).length();
        Thread.currentThread().interrupt();
        try {
            assertEquals(size, NativeLoader.copyTo(folder.toString()).length());
        } finally {
            assertTrue(Thread.interrupted());
        }
    }

    @Test
    void theTemporaryCopyIsPrivate() throws Exception {
        Path copy = NativeLoader.copyTo(folder.toString()).toPath();
        assertTrue(Files.size(copy) > 0);
        assertEquals("rw-------", PosixFilePermissions.toString(Files.getPosixFilePermissions(copy)));
    }

    @Test
    @Tag("slow")
    void aNoexecFolderGivesAnErrorWithTheCure() throws Exception {
        String error = run(withNoexec(), "-Djava.io.tmpdir=" + NOEXEC, "-Duser.home=?");
        assertContains(error, NOEXEC + " (mounted noexec)", "fencelock.tmpdir", "java.library.path");
    }

    @Test
    @Tag("slow")
    void theHomeFolderReplacesANoexecFolder() throws Exception {
        assertEquals("ok", run(withNoexec(), "-Djava.io.tmpdir=" + NOEXEC, "-Duser.home=" + folder));
    }

    @Test
    @Tag("slow")
    void aHomeFolderThatOthersCanWriteIsNotUsed() throws Exception {
        Files.setPosixFilePermissions(folder, PosixFilePermissions.fromString("rwxrwx---"));
        String error = run(List.of(), "-Djava.io.tmpdir=" + UNWRITABLE, "-Duser.home=" + folder);
        assertContains(error, UNWRITABLE + " (not writable", "fencelock.tmpdir");
    }

    @Test
    @Tag("slow")
    void thePropertyChoosesTheOnlyFolder() throws Exception {
        String unwritable = "-Djava.io.tmpdir=" + UNWRITABLE;
        assertEquals("ok", run(List.of(), unwritable, "-Duser.home=?", "-Dfencelock.tmpdir=" + folder));
        String error = run(List.of(), "-Duser.home=" + folder, "-Dfencelock.tmpdir=" + UNWRITABLE);
        assertContains(error, UNWRITABLE + " (not writable");
    }

    /** Maps a file with the name of musl's loader, as a JVM on Alpine has. */
    static final class OnMusl {
        public static void main(String[] arguments) throws Exception {
            try (FileChannel file = FileChannel.open(Path.of(arguments[0]))) {
                MappedByteBuffer mapped = file.map(FileChannel.MapMode.READ_ONLY, 0, 1);
                Main.print(() -> Fencelock.connect("memory:"));
                mapped.get();
            }
        }
    }

    @Test
    @Tag("slow")
    void aJvmOnMuslLooksForItsOwnLibrary() throws Exception {
        String loader =
                Files.writeString(folder.resolve("ld-musl-x86_64.so.1"), "x").toString();
        String classPath = System.getProperty("java.class.path");
        try (Support.Program jvm = new Support.Program(classPath, List.of(), OnMusl.class.getName(), loader)) {
            assertContains(jvm.end(0), "no native library for linux-musl-");
        }
    }

    @Test
    @Tag("slow")
    void aMissingLibraryGivesAnErrorWithThePlatformAndTheCure() throws Exception {
        assertContains(run(List.of(), "-Dos.arch=s390x"), "linux-s390x", "windows-x86_64", "make java", "container");
    }
}
