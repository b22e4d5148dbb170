package dev.fencelock.spring;

import dev.fencelock.Fencelock;
import org.springframework.boot.actuate.health.AbstractHealthIndicator;
import org.springframework.boot.actuate.health.Health;

/** Asks the backend for the state of a lock. */
final class FencelockHealthIndicator extends AbstractHealthIndicator {
    private final Fencelock client;

    FencelockHealthIndicator(Fencelock client) {
        super("The backend of fencelock doesn't reply");
        this.client = client;
    }

    @Override
    protected void doHealthCheck(Health.Builder health) {
        client.inspect("health");
        health.up();
    }
}
