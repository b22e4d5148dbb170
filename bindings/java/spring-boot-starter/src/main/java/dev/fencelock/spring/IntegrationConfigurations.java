package dev.fencelock.spring;

import dev.fencelock.Fencelock;
import dev.fencelock.micrometer.FencelockMetrics;
import io.micrometer.core.instrument.binder.MeterBinder;
import javax.sql.DataSource;
import net.javacrumbs.shedlock.core.LockProvider;
import org.springframework.boot.actuate.autoconfigure.health.ConditionalOnEnabledHealthIndicator;
import org.springframework.boot.actuate.health.HealthIndicator;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.boot.autoconfigure.condition.ConditionalOnSingleCandidate;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.integration.support.locks.LockRegistry;

/** Configures beans for each library that the application has. */
@Configuration(proxyBeanMethods = false)
class IntegrationConfigurations {
    @Configuration(proxyBeanMethods = false)
    static class Jdbc {
        @Bean
        @ConditionalOnSingleCandidate(DataSource.class)
        @ConditionalOnProperty(name = "fencelock.jdbc.initialize-schema", havingValue = "always")
        FenceTableInitializer fenceTableInitializer(DataSource source) {
            return new FenceTableInitializer(source);
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass({HealthIndicator.class, ConditionalOnEnabledHealthIndicator.class})
    static class Actuator {
        @Bean
        @ConditionalOnMissingBean(name = "fencelockHealthIndicator")
        @ConditionalOnEnabledHealthIndicator("fencelock")
        HealthIndicator fencelockHealthIndicator(Fencelock client) {
            return new FencelockHealthIndicator(client);
        }
    }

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
    @ConditionalOnClass(LockProvider.class)
    static class ShedLock {
        @Bean
        @ConditionalOnMissingBean
        LockProvider fencelockProvider(Fencelock client) {
            return new FencelockLockProvider(client);
        }
    }
}
