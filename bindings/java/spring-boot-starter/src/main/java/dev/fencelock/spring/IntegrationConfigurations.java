package dev.fencelock.spring;

import dev.fencelock.Fencelock;
import dev.fencelock.micrometer.FencelockMetrics;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.binder.MeterBinder;
import java.util.ArrayList;
import java.util.List;
import net.javacrumbs.shedlock.core.ExtensibleLockProvider;
import net.javacrumbs.shedlock.core.LockProvider;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Lazy;
import org.springframework.integration.support.locks.LockRegistry;

/** Configures beans for each library that the application has. */
@Configuration(proxyBeanMethods = false)
class IntegrationConfigurations {
    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(MeterBinder.class)
    static class Micrometer {
        @Bean
        @Lazy(false)
        @ConditionalOnMissingBean(FencelockMetrics.class)
        LateMetrics fencelockMetrics(ObjectProvider<Fencelock> client) {
            return new LateMetrics(client);
        }
    }

    /**
     * Binds the metrics at the end of the start. The client may need the Redis or MongoDB bean, which needs
     * the registry, and Spring Boot 2 creates the registry's binders first.
     */
    static final class LateMetrics implements MeterBinder, SmartInitializingSingleton {
        private final ObjectProvider<Fencelock> client;
        private final List<MeterRegistry> waiting = new ArrayList<>();
        private FencelockMetrics metrics;

        LateMetrics(ObjectProvider<Fencelock> client) {
            this.client = client;
        }

        @Override
        public synchronized void bindTo(MeterRegistry registry) {
            if (metrics == null) {
                waiting.add(registry);
            } else {
                metrics.bindTo(registry);
            }
        }

        @Override
        public synchronized void afterSingletonsInstantiated() {
            metrics = new FencelockMetrics(client.getObject());
            waiting.forEach(metrics::bindTo);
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
