package dev.fencelock.spring;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.Paths;

/** A temporary file that only this user can read. Closing deletes it. */
final class PemFile implements AutoCloseable {
    final Path path;
    private boolean isKept;

    PemFile(String text) {
        try {
            String folder = System.getProperty("fencelock.tmpdir", System.getProperty("java.io.tmpdir"));
            // Unlike File.createTempFile, this method gives the file the permissions 0600.
            path = Files.createTempFile(Paths.get(folder), "fencelock-", ".pem");
            path.toFile().deleteOnExit();
            Files.write(path, text.getBytes(StandardCharsets.US_ASCII));
        } catch (IOException error) {
            throw new UncheckedIOException(
                    "fencelock can't write its TLS certificates to a temporary file. Set the system property"
                            + " fencelock.tmpdir to a writable folder, or set fencelock.url",
                    error);
        }
    }

    void keepUntilExit() {
        isKept = true;
    }

    @Override
    public void close() {
        try {
            if (!isKept) {
                Files.deleteIfExists(path);
            }
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }
}
