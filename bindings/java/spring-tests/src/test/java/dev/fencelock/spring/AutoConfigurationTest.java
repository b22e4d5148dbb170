package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.fencelock.Fencelock;
import dev.fencelock.InvalidArgumentException;
import dev.fencelock.NamedLock;
import dev.fencelock.spring.BareApplication.Service;
import dev.fencelock.spring.autoconfigure.FencelockProperties;
import io.micrometer.core.instrument.MeterRegistry;
import java.io.File;
import java.io.InputStream;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.integration.leader.Context;
import org.springframework.integration.leader.DefaultCandidate;
import org.springframework.integration.support.leader.LockRegistryLeaderInitiator;
import org.springframework.integration.support.locks.LockRegistry;
import org.springframework.test.util.ReflectionTestUtils;
import org.springframework.util.StreamUtils;
import reactor.core.publisher.Mono;

/** Tests the beans for different properties and libraries. */
class AutoConfigurationTest {
    private final ApplicationContextRunner application = new ApplicationContextRunner()
            .withConfiguration(AutoConfigurations.of(FencelockAutoConfiguration.class))
            .withUserConfiguration(Services.class);

    @Configuration(proxyBeanMethods = false)
    static class Services {
        @Bean
        Service service(Fencelock client) {
            return new Service(client);
        }
    }

    public static class ReactiveService {
        @Locked("report")
        public Mono<String> later() {
            return Mono.just("too late");
        }

        @Locked("report")
        public CompletableFuture<String> future() {
            return CompletableFuture.supplyAsync(() -> "too late");
        }
    }

    private static String memory() {
        return "fencelock.url=memory:" + UUID.randomUUID();
    }

    /** Hides all optional libraries from the application. */
    @Test
    @Tag("slow")
    void noOtherLibraryIsNeeded() throws Exception {
        List<URL> urls = new ArrayList<>();
        for (String file : System.getProperty("java.class.path").split(File.pathSeparator)) {
            if (BareApplication.NEEDED
                    .matcher(Path.of(file).getFileName().toString())
                    .lookingAt()) {
                urls.add(Path.of(file).toUri().toURL());
            }
        }
        ClassLoader before = Thread.currentThread().getContextClassLoader();
        try (URLClassLoader bare = new URLClassLoader(
                urls.toArray(new URL[0]), ClassLoader.getSystemClassLoader().getParent())) {
            Class<?> type = bare.loadClass(BareApplication.class.getName());
            String outcome = (String) type.getMethod("run").invoke(null);
            assertTrue(outcome.startsWith("HELD, ") && outcome.contains("the fence needs"), outcome);
        } finally {
            Thread.currentThread().setContextClassLoader(before);
        }
    }

    @Test
    void theApplicationCanHaveItsOwnBeanCalledLocks() {
        application
                .withPropertyValues(memory())
                .withBean("locks", Object.class)
                .run(context ->
                        assertEquals(1, context.getBeansOfType(Locks.class).size()));
    }

    @ParameterizedTest
    @ValueSource(strings = {"fencelock.timeout", "fencelock.ttl"})
    void aTimeWithoutAUnitStopsTheStart(String name) {
        application
                .withPropertyValues(memory(), name + "=600")
                .run(context -> assertThat(context).getFailure().hasStackTraceContaining("Add a unit"));
    }

    @Test
    void anEmptyUrlStopsTheStart() {
        application
                .withPropertyValues("fencelock.url=")
                .run(context -> assertThat(context).getFailure().hasStackTraceContaining("FENCELOCK_URL is empty"));
    }

    @Test
    void withoutAUrlRedisOrMongoDbTheStartFails() {
        application.run(context -> {
            Throwable cause = context.getStartupFailure();
            while (cause.getCause() != null) {
                cause = cause.getCause();
            }
            assertInstanceOf(InvalidArgumentException.class, cause);
        });
    }

    @Test
    @Tag("slow")
    void healthShowsWhetherTheBackendReplies() {
        application
                .withPropertyValues("fencelock.url=" + Database.serverUrl("redis"))
                .run(context -> assertEquals("UP", health(context)));
        application
                .withPropertyValues("fencelock.url=redis://127.0.0.1:1/?fl.connect_timeout_ms=200")
                .run(context -> assertEquals("DOWN", health(context)));
    }

    @Test
    void actuatorShowsTheIndicatorUnlessItIsDisabled() {
        App prepared = new App().with(App.HEALTH).set("management.endpoints.web.exposure.include=health");
        try (App app = prepared.set("spring.jmx.enabled=true").start()) {
            Object endpoint = app.context().getBean("healthEndpoint");
            Object path = new String[] {"fencelock"};
            Object health = ReflectionTestUtils.invokeMethod(endpoint, "healthForPath", path);
            assertEquals(
                    "UP",
                    ReflectionTestUtils.invokeGetterMethod(health, "status").toString());
        }
        application
                .withPropertyValues(memory(), "management.health.fencelock.enabled=false")
                .run(context -> assertFalse(context.containsBean("fencelockHealthIndicator")));
    }

    /** deploy.md recommends these two groups as probes in Kubernetes. */
    @Test
    void theProbesOfKubernetesIgnoreTheServer() throws Exception {
        App prepared = new App()
                .with(App.HEALTH, "ApplicationAvailability|Availability(HealthContributor|Probes)")
                .set("fencelock.url=redis://127.0.0.1:" + OwnServers.freePort() + "/?fl.connect_timeout_ms=200")
                .set("spring.main.cloud-platform=kubernetes", "spring.jmx.enabled=true");
        try (App app = prepared.start()) {
            Object endpoint = app.context().getBean("healthEndpoint");
            for (String group : new String[] {"liveness", "readiness", null}) {
                Object path = group == null ? new String[0] : new String[] {group};
                Object health = ReflectionTestUtils.invokeMethod(endpoint, "healthForPath", path);
                assertEquals(
                        group == null ? "DOWN" : "UP",
                        ReflectionTestUtils.invokeGetterMethod(health, "status").toString());
            }
        }
    }

    /** The client needs the Redis bean here, and that bean needs the registry. */
    @Test
    void micrometerGetsTheMetrics() {
        App prepared =
                new App().with(App.REDIS, "Metrics|SimpleMetricsExport|Observation", "Lettuce(Metrics|Observation)");
        try (App app = prepared.set("fencelock.url").start()) {
            assertEquals(
                    0,
                    app.bean(MeterRegistry.class)
                            .get("fencelock.groups")
                            .gauge()
                            .value());
        }
    }

    /** Uses reflection, because Spring Boot 4 has moved the types. */
    private static String health(ApplicationContext context) {
        Object health = ReflectionTestUtils.invokeMethod(context.getBean("fencelockHealthIndicator"), "health");
        return ReflectionTestUtils.invokeGetterMethod(health, "status").toString();
    }

    @Test
    void aMissingParameterNameIsAnError() {
        application.withPropertyValues(memory()).run(context -> {
            Service service = context.getBean(Service.class);
            InvalidArgumentException error = assertThrows(InvalidArgumentException.class, () -> service.state(null));
            assertTrue(error.getMessage().contains("can't contain null"), error.getMessage());
        });
    }

    @Test
    void aMethodThatEndsBeforeItsWorkIsRejected() {
        application
                .withPropertyValues(memory())
                .withBean(ReactiveService.class)
                .run(context -> assertInstanceOf(InvalidArgumentException.class, context.getStartupFailure()));
    }

    @Test
    @Tag("slow")
    void leadershipPassesToTheNextCandidate() {
        application
                .withUserConfiguration(OwnRegistry.class)
                .withPropertyValues(memory())
                .run(context -> {
                    SynchronousQueue<String> leaders = new SynchronousQueue<>();
                    LockRegistry registry = context.getBean(LockRegistry.class);
                    LockRegistryLeaderInitiator one = candidate(registry, "one", leaders);
                    one.start();
                    assertEquals("one", leaders.poll(20, TimeUnit.SECONDS));
                    LockRegistryLeaderInitiator two = candidate(registry, "two", leaders);
                    two.start();
                    assertTrue(one.getContext().isLeader());
                    one.stop();
                    assertEquals("two", leaders.poll(20, TimeUnit.SECONDS));
                    two.stop();
                });
    }

    /** This order is why examples/java/jobs advises a lock for each piece of the leader's work. */
    @Test
    @Tag("slow")
    void aStoppedLeaderReleasesBeforeOnRevoked() {
        application
                .withUserConfiguration(OwnRegistry.class)
                .withPropertyValues(memory())
                .run(context -> {
                    NamedLock lock = context.getBean(Fencelock.class).lock("reports");
                    CompletableFuture<Boolean> wasLocked = new CompletableFuture<>();
                    LockRegistryLeaderInitiator leader = new LockRegistryLeaderInitiator(
                            context.getBean(LockRegistry.class), new DefaultCandidate("one", "reports") {
                                @Override
                                public void onRevoked(Context revoked) {
                                    wasLocked.complete(lock.isLocked());
                                }
                            });
                    leader.start();
                    Race.await("the leadership", leader.getContext()::isLeader);
                    leader.stop();
                    assertFalse(wasLocked.get(20, TimeUnit.SECONDS));
                });
    }

    private static LockRegistryLeaderInitiator candidate(
            LockRegistry registry, String id, SynchronousQueue<String> leaders) {
        return new LockRegistryLeaderInitiator(registry, new DefaultCandidate(id, "reports") {
            @Override
            public void onGranted(Context context) {
                try {
                    leaders.put(id);
                } catch (InterruptedException e) {
                    Thread.currentThread().interrupt();
                }
            }
        });
    }

    @Test
    void theJarDescribesItsPropertiesForIdes() throws Exception {
        String file = "/META-INF/spring-configuration-metadata.json";
        try (InputStream metadata = FencelockProperties.class.getResourceAsStream(file)) {
            String text = StreamUtils.copyToString(metadata, StandardCharsets.UTF_8);
            for (String name : List.of("url", "timeout", "ttl", "jdbc.initialize-schema")) {
                assertTrue(text.contains("\"fencelock." + name + "\""), name);
            }
            assertTrue(text.contains("URL of the backend"), text);
        }
    }
}
