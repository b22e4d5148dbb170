package dev.fencelock.spring;

import dev.fencelock.Fencelock;
import dev.fencelock.micrometer.FencelockMetrics;
import io.micrometer.core.instrument.binder.MeterBinder;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockProvider;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.integration.support.locks.LockRegistry;

/** Configures beans for each library that the application has. */
@Configuration(proxyBeanMethods = false)
class IntegrationConfigurations {
    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(MeterBinder.class)
    static class Micrometer {
        @Bean
        @ConditionalOnMissingBean
        FencelockMetrics fencelockMetrics(Fencelock client) {
            return new FencelockMetrics(client);
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(LockRegistry.class)
    static class SpringIntegration {
        @Bean
        @ConditionalOnMissingBean
        LockRegistry fencelockRegistry(Fencelock client) {
            return key -> client.lock(key.toString());
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(ExtensibleLockProvider.class)
    static class ShedLock {
        @Bean
        @ConditionalOnMissingBean(LockProvider.class)
        FencelockLockProvider fencelockProvider(Fencelock client) {
            return new FencelockLockProvider(client);
        }
    }
}
