package dev.fencelock;

import java.io.BufferedReader;
import java.io.File;
import java.io.FileReader;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.InvalidPathException;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.nio.file.attribute.PosixFilePermission;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Set;
import java.util.StringJoiner;
import java.util.regex.Pattern;

/** Loads the native library: from the library path, or else from the jar. */
@SuppressWarnings("restricted") // The README tells users how to allow native access.
final class NativeLoader {
    private static final String NAME = "fencelock_java";
    private static final String RESOURCE = "native/" + platform() + "/" + System.mapLibraryName(NAME);
    private static final String PLATFORMS =
            "linux-x86_64, linux-aarch64, linux-musl-x86_64, linux-musl-aarch64, macos-x86_64,"
                    + " macos-aarch64 and windows-x86_64";
    private static final String COPY_PREFIX = "fencelock-";
    private static final String COPY_SUFFIX = ".library";
    /** The age from which no process is still about to load its copy. */
    private static final long OLD_COPY_MILLIS = 60_000;

    private NativeLoader() {}

    static void load() {
        try {
            System.loadLibrary(NAME);
        } catch (UnsatisfiedLinkError notThere) {
            // The library path doesn't have the library, or another class loader has loaded it
            // already. This class loader then needs its own copy.
            loadFromJar();
        }
    }

    private static void loadFromJar() {
        if (NativeLoader.class.getResource(RESOURCE) == null) {
            throw new UnsatisfiedLinkError("fencelock has no native library for " + platform() + " in this jar or on"
                    + " java.library.path. Releases support " + PLATFORMS + ". Build the jar on"
                    + " this platform with `make java`, or run your program in a Linux container");
        }
        StringJoiner problems = new StringJoiner(" or ");
        for (String folder : folders()) {
            try {
                loadCopy(folder);
                return;
            } catch (IOException | InvalidPathException e) {
                problems.add(folder + " (not writable: " + e + ")");
            } catch (UnsatisfiedLinkError e) {
                problems.add(folder + " (" + e.getMessage() + ")");
            }
        }
        // Each attempt has another random name, which would make one cause look like many in a log.
        String reasons = problems.toString().replaceAll("\\d+" + Pattern.quote(COPY_SUFFIX), "N" + COPY_SUFFIX);
        throw new UnsatisfiedLinkError(
                "fencelock can't load its native library from " + reasons + ". Set the system property"
                        + " fencelock.tmpdir to a writable folder that allows execution. Or extract"
                        + " dev/fencelock/" + RESOURCE + " from the jar to a folder on java.library.path");
    }

    /** Returns the folders for the temporary copy, in the order in which to try them. */
    private static List<String> folders() {
        List<String> folders = new ArrayList<>();
        String chosen = System.getProperty("fencelock.tmpdir");
        folders.add(chosen != null ? chosen : System.getProperty("java.io.tmpdir"));
        String home = System.getProperty("user.home");
        if (chosen == null && onlyOwnerCanWrite(home)) {
            folders.add(home);
        }
        return folders;
    }

    /** Returns false if other users could replace a file in the folder. */
    private static boolean onlyOwnerCanWrite(String folder) {
        try {
            Set<PosixFilePermission> granted = Files.getPosixFilePermissions(Path.of(folder));
            return !granted.contains(PosixFilePermission.GROUP_WRITE)
                    && !granted.contains(PosixFilePermission.OTHERS_WRITE);
        } catch (IOException | RuntimeException e) {
            return false;
        }
    }

    private static void loadCopy(String folder) throws IOException {
        File file = copyTo(folder);
        try {
            System.load(file.getAbsolutePath());
        } catch (UnsatisfiedLinkError e) {
            boolean isNoexec = file.setExecutable(true) && !file.canExecute();
            throw new UnsatisfiedLinkError(isNoexec ? "mounted noexec" : e.getMessage());
        } finally {
            // The loaded library no longer needs the file. Deleting it now leaves nothing behind,
            // even after a crash.
            if (!file.delete()) {
                deleteOldCopies(file.getParentFile());
            }
        }
    }

    /** Deletes the copies of processes that have ended. Windows deletes no library that is in use. */
    private static void deleteOldCopies(File folder) {
        long oldBefore = System.currentTimeMillis() - OLD_COPY_MILLIS;
        File[] copies = folder.listFiles((parent, name) -> name.startsWith(COPY_PREFIX) && name.endsWith(COPY_SUFFIX));
        for (File copy : copies == null ? new File[0] : copies) {
            if (copy.lastModified() < oldBefore) {
                copy.delete();
            }
        }
    }

    /** Copies the library into a new file, which only this user can read and write. */
    static File copyTo(String folder) throws IOException {
        File file =
                Files.createTempFile(Path.of(folder), COPY_PREFIX, COPY_SUFFIX).toFile();
        // `Files.copy` would replace the private file with one that has the default permissions.
        try (InputStream from = NativeLoader.class.getResourceAsStream(RESOURCE);
                OutputStream to = Files.newOutputStream(file.toPath(), StandardOpenOption.WRITE)) {
            if (from == null) {
                throw new IOException("the jar can't be opened, perhaps for lack of a file descriptor");
            }
            from.transferTo(to);
        } catch (IOException e) {
            file.delete();
            throw e;
        }
        return file;
    }

    /** Returns the system and the processor, such as {@code linux-x86_64}. */
    private static String platform() {
        String os = System.getProperty("os.name").toLowerCase(Locale.ROOT);
        String arch = System.getProperty("os.arch").toLowerCase(Locale.ROOT);
        String processor = arch.replace("amd64", "x86_64").replace("arm64", "aarch64");
        String system = os.startsWith("mac") ? "macos" : os.split(" ")[0];
        return system + (system.equals("linux") && isMusl() ? "-musl-" : "-") + processor;
    }

    /** Returns true if this JVM runs on musl, as on Alpine. A system can have both C libraries. */
    private static boolean isMusl() {
        // Unlike a channel, this stream works in an interrupted thread.
        try (BufferedReader maps = new BufferedReader(new FileReader("/proc/self/maps"))) {
            return maps.lines().anyMatch(line -> line.contains("/ld-musl-") || line.contains("-linux-musl/libc.so"));
        } catch (IOException | UncheckedIOException e) {
            return new File("/etc/alpine-release").exists();
        }
    }
}
