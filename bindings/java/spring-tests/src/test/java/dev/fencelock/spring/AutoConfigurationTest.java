package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.fencelock.Fencelock;
import dev.fencelock.InvalidArgumentException;
import dev.fencelock.LockInfo;
import dev.fencelock.RustLock;
import dev.fencelock.UnsupportedException;
import dev.fencelock.spring.BareApplication.Service;
import dev.fencelock.spring.FencelockAutoConfiguration.DefaultUrl;
import java.io.File;
import java.io.InputStream;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.charset.StandardCharsets;
import java.nio.file.Paths;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.TimeUnit;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.context.properties.source.InvalidConfigurationPropertyValueException;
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
    private static final String REDIS = System.getenv("FENCELOCK_TEST_REDIS_URL");
    private static final String REDIS_PREFIX = App.BOOT == 2 ? "spring.redis." : "spring.data.redis.";

    private final ApplicationContextRunner application =
            new ApplicationContextRunner()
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
    void noOtherLibraryIsNeeded() throws Exception {
        Pattern needed =
                Pattern.compile(
                        "(test-)?classes|fencelock|spring-(?!jdbc|orm|data|integ|web|boot-act)"
                                + "|micrometer|log|slf4j|jakarta.annotation|snakeyaml");
        List<URL> urls = new ArrayList<>();
        for (String file : System.getProperty("java.class.path").split(File.pathSeparator)) {
            if (needed.matcher(Paths.get(file).getFileName().toString()).lookingAt()) {
                urls.add(Paths.get(file).toUri().toURL());
            }
        }
        ClassLoader before = Thread.currentThread().getContextClassLoader();
        try (URLClassLoader bare =
                new URLClassLoader(urls.toArray(new URL[0]), ClassLoader.getSystemClassLoader().getParent())) {
            Class<?> type = bare.loadClass(BareApplication.class.getName());
            String outcome = (String) type.getMethod("run").invoke(null);
            assertTrue(outcome.startsWith("HELD, fencelock can't raise a fence"), outcome);
        } finally {
            Thread.currentThread().setContextClassLoader(before);
        }
    }

    @Test
    @Tag("slow")
    void withoutAUrlTheLocksAreInTheRedisOfSpringBoot() {
        String name = "spring-" + UUID.randomUUID();
        try (App app = new App().with(App.REDIS).set("fencelock.url", REDIS_PREFIX + "url=" + REDIS).start();
                Fencelock other = Fencelock.connect(REDIS);
                RustLock held = other.lock(name).acquire()) {
            assertEquals(LockInfo.State.HELD, app.bean(Fencelock.class).inspect(name).state());
        }
    }

    @ParameterizedTest
    @CsvSource(
            delimiter = '|',
            value = {
                "host=a port=7000 database=2                    | redis://a:7000/2",
                "host=a password=p@ss/1                         | redis://:p%40ss%2F1@a:6379/0",
                "host=a username=shop password=b ssl.enabled=on | rediss://shop:b@a:6379/0",
                "url=rediss://shop:b@a:7000/2                   | rediss://shop:b@a:7000/2",
                "cluster.nodes=a:1,b:2                          | redis-cluster://a:1,b:2",
                "sentinel.nodes=a:1,b:2 sentinel.master=shop    | redis-sentinel://a:1,b:2/shop/0"
            })
    void everyKindOfRedisHasItsUrl(String settings, String url) {
        String named = App.BOOT == 2 ? settings.replace("ssl.enabled", "ssl") : settings;
        String[] properties = named.replaceAll("(^| )", "$1" + REDIS_PREFIX).split(" ");
        assertDefaultUrl(url, new App().with(App.REDIS).set(properties));
    }

    @Test
    void withoutAUrlAndRedisTheLocksAreInTheMongoDbOfSpringBoot() {
        String url = "mongodb://shop:secret@127.0.0.1/?replicaSet=rs0";
        String key = App.BOOT == 4 ? "spring.mongodb.uri" : "spring.data.mongodb.uri";
        assertDefaultUrl(url, new App().with("Mongo").set(key + "=" + url));
    }

    private static void assertDefaultUrl(String url, App prepared) {
        try (App app = prepared.set("fencelock.url").start()) {
            // The client has already read the URL.
            assertEquals(1, app.context().getBeansOfType(Fencelock.class).size());
            assertEquals(url, app.bean(DefaultUrl.class).get());
        }
    }

    @Test
    void withoutAUrlRedisOrMongoDbTheStartFails() {
        application.run(
                context -> {
                    Throwable cause = context.getStartupFailure();
                    while (cause.getCause() != null) {
                        cause = cause.getCause();
                    }
                    assertInstanceOf(InvalidConfigurationPropertyValueException.class, cause);
                });
    }

    @Test
    @Tag("slow")
    void healthShowsWhetherTheBackendReplies() {
        application
                .withPropertyValues("fencelock.url=" + REDIS)
                .run(context -> assertEquals("UP", health(context)));
        application
                .withPropertyValues("fencelock.url=redis://127.0.0.1:1/?fl.connect_timeout_ms=200")
                .run(context -> assertEquals("DOWN", health(context)));
    }

    /** Uses reflection, because Spring Boot 4 has moved the types. */
    private static String health(ApplicationContext context) {
        Object health = ReflectionTestUtils.invokeMethod(context.getBean("fencelockHealthIndicator"), "health");
        return ReflectionTestUtils.invokeGetterMethod(health, "status").toString();
    }

    @Test
    void aMissingParameterNameIsAnError() {
        application
                .withPropertyValues(memory())
                .run(
                        context -> {
                            Service service = context.getBean(Service.class);
                            InvalidArgumentException error =
                                    assertThrows(
                                            InvalidArgumentException.class, () -> service.state(null));
                            assertTrue(error.getMessage().contains("#name is null"), error.getMessage());
                        });
    }

    @Test
    void aMethodThatEndsBeforeItsWorkIsRejected() {
        application
                .withPropertyValues(memory())
                .withBean(ReactiveService.class)
                .run(
                        context -> {
                            ReactiveService service = context.getBean(ReactiveService.class);
                            assertThrows(UnsupportedException.class, service::later);
                            assertThrows(UnsupportedException.class, service::future);
                        });
    }

    @Test
    @Tag("slow")
    void leadershipPassesToTheNextCandidate() {
        application
                .withPropertyValues(memory())
                .run(
                        context -> {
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

    private static LockRegistryLeaderInitiator candidate(
            LockRegistry registry, String id, SynchronousQueue<String> leaders) {
        return new LockRegistryLeaderInitiator(
                registry,
                new DefaultCandidate(id, "reports") {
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
            for (String name :
                    Arrays.asList("url", "timeout", "ttl", "jdbc.initialize-schema")) {
                assertTrue(text.contains("\"fencelock." + name + "\""), name);
            }
            assertTrue(text.contains("URL of the backend"), text);
        }
    }
}
