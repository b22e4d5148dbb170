package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import java.util.logging.Filter;
import java.util.logging.Handler;
import java.util.logging.LogRecord;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.parallel.Isolated;

/** Tests the log with slow handlers. A close waits for its warning, because the JVM may halt right afterwards. */
@Tag("slow")
@Isolated
class LoggingTest {
    /** Closes a client with a held lock on an interrupted thread, and returns the lines written by then. */
    private static List<String> closeWithHandler(String name, Runnable delay) {
        List<String> lines = new CopyOnWriteArrayList<>();
        Handler handler = new Handler() {
            @Override
            public void publish(LogRecord record) {
                if (record.getMessage().contains(name)) {
                    delay.run();
                    lines.add(record.getMessage());
                }
            }

            @Override
            public void flush() {}

            @Override
            public void close() {}
        };
        Fencelock client = Fencelock.connect("memory:");
        Native.LOG.addHandler(handler);
        try (RustLock held = client.acquire(name)) {
            Thread.currentThread().interrupt();
            client.close();
            assertTrue(Thread.interrupted());
            return List.copyOf(lines);
        } finally {
            Native.LOG.removeHandler(handler);
        }
    }

    @Test
    void closeWaitsForItsWarning() {
        Runnable slow = () -> LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(30));
        assertEquals(1, closeWithHandler("slow-log", slow).size());
    }

    @Test
    void aSlowHandlerGetsEachWarningOfABurstWithoutAThreadForEach() throws InterruptedException {
        CountDownLatch missing = new CountDownLatch(1_000);
        AtomicInteger writing = new AtomicInteger();
        AtomicInteger mostWriting = new AtomicInteger();
        Filter filter = Native.LOG.getFilter();
        Native.LOG.setFilter(record -> {
            if (record.getMessage().startsWith("lease lost")) {
                mostWriting.accumulateAndGet(writing.incrementAndGet(), Math::max);
                LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(5));
                writing.decrementAndGet();
                missing.countDown();
            }
            return false;
        });
        try {
            Fencelock client = Fencelock.connect("memory:");
            List<RustLock> held = new ArrayList<>();
            while (held.size() < missing.getCount()) {
                held.add(client.acquire("burst/" + held.size()));
            }
            client.forceClose();
            assertTrue(missing.await(60, TimeUnit.SECONDS), missing + " of " + held.size());
            assertTrue(mostWriting.get() < 5, mostWriting + " threads");
        } finally {
            Native.LOG.setFilter(filter);
        }
    }

    @Test
    void aHandlerThatBlocksDoesNotStopTheClose() {
        CompletableFuture<Void> mayWrite = new CompletableFuture<>();
        long start = System.nanoTime();
        try {
            assertEquals(List.of(), closeWithHandler("blocked-log", mayWrite::join));
            Support.assertWithin(Duration.ofMillis(500), Support.since(start));
        } finally {
            mayWrite.complete(null);
        }
    }
}
