package dev.fencelock.spring;

import static dev.fencelock.spring.App.held;
import static org.assertj.core.api.Assertions.assertThat;

import dev.fencelock.Fencelock;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.context.ApplicationEvent;
import org.springframework.context.ApplicationListener;
import org.springframework.core.Ordered;
import org.springframework.scheduling.annotation.EnableScheduling;
import org.springframework.scheduling.annotation.Scheduled;

/** In a circular reference, Spring would give its post-processors the bean without the proxy. */
class CircularReferencesTest {
    private static App start(Class<?>... beans) {
        return new App()
                .beans(beans)
                .set("spring.main.allow-circular-references=true")
                .start();
    }

    /** Registers listeners, as RocketMQ's starter does. */
    static class Bus implements BeanPostProcessor {
        final List<Supplier<List<String>>> listeners = new ArrayList<>();

        @Override
        public Object postProcessAfterInitialization(Object bean, String name) {
            if (bean instanceof Subscriber) {
                listeners.add(((Subscriber) bean)::onMessage);
            }
            return bean;
        }
    }

    static class EarlyBus extends Bus implements Ordered {
        @Override
        public int getOrder() {
            return 0;
        }
    }

    static class Subscriber {
        @Autowired
        Partner partner;

        @Locked("order")
        public List<String> onMessage() {
            return held();
        }
    }

    static class Partner {
        @Autowired
        Subscriber subscriber;
    }

    @ParameterizedTest
    @ValueSource(classes = {Bus.class, EarlyBus.class})
    void aLibrarysListenerTakesItsLock(Class<? extends Bus> bus) {
        try (App app = start(bus, Subscriber.class, Partner.class)) {
            assertThat(app.bean(bus).listeners).hasSize(1);
            assertThat(app.bean(bus).listeners.get(0).get()).containsExactly("order");
            assertThat(app.bean(Partner.class).subscriber).isSameAs(app.bean(Subscriber.class));
        }
    }

    @EnableScheduling
    static class Job {
        private final CompletableFuture<Boolean> wasHeld = new CompletableFuture<>();

        @Autowired
        Job self;

        @Autowired
        Fencelock client;

        @Scheduled(fixedDelay = 3_600_000)
        @Locked("job")
        public void tick() {
            wasHeld.complete(client.lock("job").isHeldByCurrentThread());
        }

        public boolean awaitTick() throws Exception {
            return wasHeld.get(Race.HANG_SECONDS, TimeUnit.SECONDS);
        }
    }

    @Test
    void aScheduledMethodTakesItsLock() throws Exception {
        try (App app = start(Job.class)) {
            assertThat(app.bean(Job.class).awaitTick()).isTrue();
        }
    }

    @SuppressWarnings("serial")
    static class Paid extends ApplicationEvent {
        final List<List<String>> held = new ArrayList<>();

        Paid() {
            super("test");
        }
    }

    static class Listener implements ApplicationListener<Paid> {
        @Autowired
        Listener self;

        @Override
        @Locked("paid")
        public void onApplicationEvent(Paid event) {
            event.held.add(held());
        }
    }

    @Test
    void anApplicationListenerRunsOnceUnderItsLock() {
        try (App app = start(Listener.class)) {
            Paid event = new Paid();
            app.context().publishEvent(event);
            assertThat(event.held).hasToString("[[paid]]");
        }
    }
}
