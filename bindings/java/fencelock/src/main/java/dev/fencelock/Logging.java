package dev.fencelock;

import java.nio.charset.StandardCharsets;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.logging.Level;
import java.util.logging.LogRecord;
import java.util.logging.Logger;
import java.util.logging.SimpleFormatter;

/**
 * Writes the library's log. Both {@code java.util.logging} and Spring Boot remove the handlers early
 * in a shutdown, while work may still run under locks, so warnings then go to standard error.
 */
final class Logging {
    private static final long FLUSH_TIMEOUT_NANOS = TimeUnit.MILLISECONDS.toNanos(400);

    /** The number of native messages that have been written. */
    private static final AtomicLong WRITTEN = new AtomicLong();

    private Logging() {}

    static Logger createLogger() {
        Logger logger = Logger.getLogger("dev.fencelock");
        if (logger.getFilter() == null) {
            logger.setFilter(record -> {
                printIfUnhandled(logger, record);
                return true;
            });
        }
        return logger;
    }

    /** Writes a message of the native library. The line is null if there was no memory for it. */
    static void write(long severity, byte[] line) {
        try {
            if (line != null) {
                Native.LOG.log(severity == 0 ? Level.WARNING : Level.SEVERE, new String(line, StandardCharsets.UTF_8));
            }
        } finally {
            WRITTEN.incrementAndGet();
            written();
        }
    }

    /** Tells the native library that it may send the next message. */
    private static native void written();

    /** Waits briefly for the native messages, because daemon threads write them and the JVM may halt next. */
    static void flush() {
        long start = System.nanoTime();
        boolean wasInterrupted = false;
        while (WRITTEN.get() < Native.logCount() && System.nanoTime() - start < FLUSH_TIMEOUT_NANOS) {
            LockSupport.parkNanos(1_000_000);
            wasInterrupted |= Thread.interrupted();
        }
        if (wasInterrupted) {
            Thread.currentThread().interrupt();
        }
    }

    private static void printIfUnhandled(Logger logger, LogRecord record) {
        // A subclass, such as Log4j's, writes its log without handlers.
        if (!isHandled(logger) && (logger.getClass() == Logger.class || isShuttingDown())) {
            System.err.print(new SimpleFormatter().format(record));
        }
    }

    /** Returns true if a handler gets the records, or if the application has chosen to drop them. */
    private static boolean isHandled(Logger logger) {
        return logger != null
                && (logger.getHandlers().length > 0 || !logger.getUseParentHandlers() || isHandled(logger.getParent()));
    }

    private static boolean isShuttingDown() {
        try {
            Runtime.getRuntime().removeShutdownHook(new Thread());
            return false;
        } catch (IllegalStateException e) {
            return true;
        }
    }
}
