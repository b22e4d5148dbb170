package dev.fencelock;

import java.io.IOException;
import java.io.InputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.util.Locale;

/** Loads the native library: from the library path, or else from the jar. */
final class NativeLoader {
    private static final String NAME = "fencelock_java";

    private NativeLoader() {}

    static void load() {
        try {
            System.loadLibrary(NAME);
            return;
        } catch (UnsatisfiedLinkError notThere) {
            // The library path doesn't have the library, or another class loader has loaded it
            // already. This class loader then needs its own copy.
        }
        String resource = "native/" + classifier() + "/" + System.mapLibraryName(NAME);
        try (InputStream bytes = NativeLoader.class.getResourceAsStream(resource)) {
            if (bytes == null) {
                throw new UnsatisfiedLinkError(
                        "fencelock has no library for " + classifier() + " in this jar ("
                                + resource + ") nor on java.library.path");
            }
            Path file = Files.createTempFile("fencelock-", ".library");
            try {
                Files.copy(bytes, file, StandardCopyOption.REPLACE_EXISTING);
                System.load(file.toAbsolutePath().toString());
            } finally {
                // The loaded library no longer needs the file. Deleting it now leaves nothing
                // behind, even after a crash.
                Files.deleteIfExists(file);
            }
        } catch (IOException e) {
            throw (UnsatisfiedLinkError) new UnsatisfiedLinkError(
                            "fencelock's library could not be written to java.io.tmpdir: " + e)
                    .initCause(e);
        }
    }

    /** Returns the system and the processor, such as {@code linux-x86_64}. */
    private static String classifier() {
        String os = System.getProperty("os.name").toLowerCase(Locale.ROOT);
        String arch = System.getProperty("os.arch").toLowerCase(Locale.ROOT);
        String processor = arch.replace("amd64", "x86_64").replace("arm64", "aarch64");
        return (os.startsWith("mac") ? "macos" : os) + "-" + processor;
    }
}
