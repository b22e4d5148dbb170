package dev.fencelock;

import java.util.logging.LogRecord;
import java.util.logging.Logger;
import java.util.logging.SimpleFormatter;

/**
 * Creates the library's logger. {@code java.util.logging} removes all handlers in a shutdown hook,
 * while other hooks may still work under locks. Their warnings then go to standard error.
 */
final class Logging {
    private Logging() {}

    static Logger createLogger() {
        Logger logger = Logger.getLogger("dev.fencelock");
        if (logger.getFilter() == null) {
            logger.setFilter(record -> {
                printDuringShutdown(logger, record);
                return true;
            });
        }
        return logger;
    }

    private static void printDuringShutdown(Logger logger, LogRecord record) {
        if (!hasHandler(logger) && isShuttingDown()) {
            System.err.print(new SimpleFormatter().format(record));
        }
    }

    private static boolean hasHandler(Logger logger) {
        return logger != null
                && (logger.getHandlers().length > 0 || logger.getUseParentHandlers() && hasHandler(logger.getParent()));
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
