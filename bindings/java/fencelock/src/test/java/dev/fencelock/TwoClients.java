package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertFalse;

import java.nio.file.Path;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.io.TempDir;

/** The set-up of tests in which two clients share a new namespace. */
abstract class TwoClients {
    @TempDir
    Path directory;

    Fencelock client;
    Fencelock other;

    /** Connects both clients, and returns the lock "a" of the first. */
    NamedLock open(String backend) {
        String url = Support.url(backend, directory);
        client = Fencelock.connect(url);
        other = Fencelock.connect(url);
        return client.lock("a");
    }

    @AfterEach
    void close() {
        assertFalse(Thread.interrupted());
        // A skipped test has no clients.
        if (other != null) {
            other.forceClose();
            client.forceClose();
        }
    }
}
