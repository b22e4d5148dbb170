package dev.fencelock.spring;

import dev.fencelock.Fencelock;
import dev.fencelock.LockOptions;
import org.springframework.context.annotation.Bean;
import org.springframework.integration.support.locks.LockRegistry;

/** Defines the bean of examples/java/jobs. {@link ExamplesTest} compares this copy with that file. */
class OwnRegistry {
    @Bean
    LockRegistry lockRegistry(Fencelock client) {
        return key -> client.lock(key.toString(), LockOptions.defaults().group("leader"));
    }
}
