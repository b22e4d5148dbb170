package dev.fencelock.spring;

import dev.fencelock.Fencelock;
import org.springframework.context.annotation.Bean;
import org.springframework.integration.support.locks.LockRegistry;

/** Defines the bean of jobs.md. {@link DocsTest} compares this copy with the page. */
class OwnRegistry {
    @Bean
    LockRegistry lockRegistry(Fencelock client) {
        return key -> client.lock(key.toString());
    }
}
