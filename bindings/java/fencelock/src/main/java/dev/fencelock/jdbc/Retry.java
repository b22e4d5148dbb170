package dev.fencelock.jdbc;

import java.sql.SQLException;
import java.sql.SQLTransientException;

/** The core's request to roll back and to begin again. */
final class Retry extends SQLTransientException {
    private static final long serialVersionUID = 1L;

    final long delayNanos;
    final boolean releasesLock;

    Retry(long delayNanos, boolean releasesLock, SQLException cause) {
        super("the transaction must be retried", cause);
        this.delayNanos = delayNanos;
        this.releasesLock = releasesLock;
    }
}
