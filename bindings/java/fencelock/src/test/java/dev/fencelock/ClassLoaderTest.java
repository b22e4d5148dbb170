package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertSame;

import java.util.concurrent.CompletableFuture;
import java.util.logging.Handler;
import java.util.logging.LogRecord;
import java.util.logging.StreamHandler;
import org.junit.jupiter.api.Test;

/** User code on a thread of the library has a context class loader, which the threads that it starts inherit. */
class ClassLoaderTest extends TwoClients {
    private final CompletableFuture<ClassLoader> seen = new CompletableFuture<>();

    private void noteLoader() {
        seen.complete(Thread.currentThread().getContextClassLoader());
    }

    private void assertHadTheLibrarysLoader() {
        assertSame(Fencelock.class.getClassLoader(), seen.join());
    }

    @Test
    void aStageAfterAnAcquireHasAClassLoader() {
        NamedLock lock = open("memory");
        try (RustLock taken = other.acquire("a")) {
            lock.acquireAsync().thenRun(this::noteLoader);
        }
        assertHadTheLibrarysLoader();
    }

    @Test
    void aStageAfterALossHasAClassLoader() {
        RustLock held = open("memory").acquire();
        held.lost().thenRun(this::noteLoader);
        client.forceClose();
        assertHadTheLibrarysLoader();
    }

    @Test
    void aLogHandlerHasAClassLoader() {
        Handler handler = new StreamHandler() {
            @Override
            public void publish(LogRecord record) {
                if (record.getMessage().contains("loader-log")) {
                    noteLoader();
                }
            }
        };
        open("memory");
        Native.LOG.addHandler(handler);
        try (RustLock held = client.acquire("loader-log")) {
            client.close();
            assertHadTheLibrarysLoader();
        } finally {
            Native.LOG.removeHandler(handler);
        }
    }
}
