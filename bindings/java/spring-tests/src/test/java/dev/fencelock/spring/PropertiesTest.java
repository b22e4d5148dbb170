package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;

import dev.fencelock.Fencelock;
import dev.fencelock.RustLock;
import dev.fencelock.spring.autoconfigure.FencelockProperties;
import java.io.IOException;
import java.io.InputStream;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.UUID;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.test.system.CapturedOutput;
import org.springframework.boot.test.system.OutputCaptureExtension;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.PropertySource;
import org.springframework.core.env.MapPropertySource;
import org.springframework.core.env.StandardEnvironment;
import org.springframework.core.env.SystemEnvironmentPropertySource;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.util.StreamUtils;

/** Tests the properties in configuration files. */
class PropertiesTest {
    @TempDir
    Path folder;

    /** Prepares an application with one file, in whose text a bar separates the lines. */
    private App withFile(String name, String text) throws IOException {
        Files.write(folder.resolve(name), Arrays.asList(text.split("\\|")));
        return new App()
                .set("spring.config.location=" + folder.toUri(), "spring.profiles.active=live")
                .set("logging.level.root=off");
    }

    private static App onOwnRedis(App app) {
        URI server = URI.create(Database.serverUrl("redis"));
        String redis = "spring.data.redis.";
        return app.with(App.REDIS)
                .set("fencelock.url", redis + "host=" + server.getHost(), redis + "port=" + server.getPort());
    }

    @ParameterizedTest
    @CsvSource({
        "application.properties, fencelock.prefix=lock:, lock:",
        "application.properties, fencelock.prefix=, ''",
        "application.properties, fencelock.ttl=5s, fencelock:",
        "application.yml, fencelock:|  prefix: \"\", ''",
        "application.yml, fencelock:|  prefix:, ''"
    })
    void thePrefixNeedsNoUrl(String file, String text, String prefix) throws IOException {
        String name = UUID.randomUUID().toString();
        try (App app = onOwnRedis(withFile(file, text)).start();
                RustLock held = app.bean(Fencelock.class).acquire(name)) {
            assertThat(app.bean(StringRedisTemplate.class).hasKey(prefix + name))
                    .isTrue();
        }
    }

    @Test
    void aSpaceAtTheEndOfALineDoesNotMoveTheLocks() throws IOException {
        String name = UUID.randomUUID().toString();
        String text = "fencelock.url=" + Database.serverUrl("redis") + "?fl.prefix=url: |fencelock.replicas=0 ";
        try (App app = onOwnRedis(withFile("application.properties", text)).start();
                RustLock held = app.bean(Fencelock.class).acquire(name)) {
            assertThat(app.bean(StringRedisTemplate.class).hasKey("url:" + name))
                    .isTrue();
        }
    }

    @Test
    void thePrefixOverridesTheUrl() {
        String name = UUID.randomUUID().toString();
        App prepared = onOwnRedis(new App()).set("fencelock.url=" + Database.serverUrl("redis") + "?fl.prefix=url:");
        try (App app = prepared.set("fencelock.prefix=").start();
                RustLock held = app.bean(Fencelock.class).acquire(name)) {
            assertThat(app.bean(StringRedisTemplate.class).hasKey(name)).isTrue();
        }
    }

    @ParameterizedTest
    @CsvSource({
        "fencelock.prefix={a}{b}, prefix is",
        "fencelock.prefix=\"\", a quote",
        "'fencelock.prefix=lock: ', whitespace",
        "fencelock.prefix=lock: # live, a comment",
        "fencelock.collection=shop.locks, `collection` is not supported"
    })
    void aWrongPrefixOrCollectionDoesNotAskForAUrl(String line, String reason) throws IOException {
        assertThatThrownBy(onOwnRedis(withFile("application.properties", line))::start)
                .hasMessageContaining(reason)
                .hasMessageNotContaining("fencelock.url");
    }

    @ParameterizedTest
    @CsvSource({
        "application.properties, fencelock.pasword=s3cret, fencelock.pasword",
        "application.properties, fencelock.tmpdir=s3cret, fencelock.tmpdir",
        "application.properties, fencelock.url.host=s3cret, fencelock.url.host",
        "application.properties, fencelock.jdbc=s3cret, fencelock.jdbc",
        "application.properties, fencelock.prefx=, fencelock.prefx",
        "application-live.properties, fencelock.max-hold=s3cret, fencelock.max-hold",
        "application.yml, fencelock:|  jdbc:|    schema: s3cret, fencelock.jdbc.schema",
        "application-live.yaml, fencelock:|  urls:|    - s3cret, fencelock.urls[0]"
    })
    void anUnknownPropertyStopsTheStart(String file, String text, String name) throws IOException {
        // Without a URL the client fails too, and its error mustn't hide the cause.
        assertThatThrownBy(withFile(file, text).set("fencelock.url")::start)
                .hasMessageContainingAll("unknown property " + name + " (", file, "password, prefix")
                .hasMessageNotContaining("s3cret");
    }

    @ParameterizedTest
    @CsvSource({
        "application.properties, fencelock.evictStale=true|fencelock.jdbc.allow_lazy_routing=true",
        "application.properties, fencelock.EVICT_STALE=true|fencelock.url=overridden|fencelock.collection=",
        "application.yml, fencelock:|  evict-stale: true|  ttl:|fencelock-admin:|  port: 1"
    })
    void otherSpellingsAndEmptyValuesPass(String file, String text) throws IOException {
        try (App app = withFile(file, text).start()) {
            assertThat(app.bean(FencelockProperties.class).isEvictStale()).isTrue();
        }
    }

    /** Asserts that neither the exceptions nor Spring Boot's report of the failure show the password. */
    private static void assertFailsWithoutPassword(App app, CapturedOutput output, String... parts) {
        Throwable failure = catchThrowable(app.set("logging.level.root=error")::start);
        assertThat(failure).isNotNull().hasMessageContainingAll(parts);
        assertThat(output.getAll()).contains(parts).doesNotContain("s3cret");
        for (Throwable each = failure; each != null; each = each.getCause()) {
            assertThat(each.toString()).doesNotContain("s3cret");
        }
    }

    @ParameterizedTest
    @ExtendWith(OutputCaptureExtension.class)
    @CsvSource({
        "fencelock.prefix, fencelock.prefix=${STAGE}:lock:|fencelock.url=redis://:s3cret@a",
        "fencelock.prefix, fencelock.prefix=${STAGE}:lock:|fencelock.url=memory:",
        "fencelock.collection, fencelock.collection=${STAGE}.locks|fencelock.url=mongodb://u:s3cret@a",
        "fencelock.url, fencelock.url=${STAGE}",
        "fencelock.url, fencelock.url=redis://:s3cret@${STAGE}:6379",
        "fencelock.url, fencelock.url=redis://${STAGE}:s3cret@a",
        "fencelock.url, fencelock.url=redis://:${s3cret}@a/?fl.prefix=${STAGE}:",
        "fencelock.url, fencelock.url=redis://a:6379/?password=s3cret&fl.prefix=${STAGE}:",
        "fencelock.url, fencelock.url=redis://a/?fl.password=s3cret&fl.password_file=/run/${STAGE}",
        "fencelock.url, fencelock.url=redis-sentinel://a/${STAGE}?fl.sentinel_password=s3cret",
        "fencelock.url, fencelock.url=mongodb://u:s3cret@a/?fl.collection=${STAGE}.locks",
        "fencelock.url, fencelock.url=zookeeper://u:s3cret@a/${STAGE}",
        "fencelock.url, fencelock.url=file:///locks/a:${STAGE}@b"
    })
    void anUnresolvedPlaceholderStopsTheStart(String name, String text, CapturedOutput output) throws IOException {
        App app = withFile("application.properties", text).set("fencelock.url");
        assertFailsWithoutPassword(app, output, name, "unresolved placeholder");
    }

    @Test
    @ExtendWith(OutputCaptureExtension.class)
    void anUnresolvedPlaceholderInSpringBootsServerStopsTheStart(CapturedOutput output) {
        String redis = "spring.data.redis.";
        App app = onOwnRedis(new App()).set(redis + "host=${STAGE}", redis + "password=s3cret");
        assertFailsWithoutPassword(
                app, output, "Spring Boot's properties", redis + "host has an unresolved placeholder");
    }

    @Test
    @ExtendWith(OutputCaptureExtension.class)
    void theReportOfAnUncertainServerBlamesNoValue(CapturedOutput output) {
        String redis = "spring.data.redis.";
        App app = onOwnRedis(new App()).with("Mongo").set(redis + "password=s3cret");
        assertFailsWithoutPassword(app, output, "beans for both Redis and MongoDB", "Set fencelock.url");
        assertThat(output.getAll()).doesNotContain("Invalid value");
    }

    @Test
    @ExtendWith(OutputCaptureExtension.class)
    void anEmptyUrlDoesNotShowTheUrlThatItOverrides(CapturedOutput output) throws IOException {
        App app = withFile("application.properties", "fencelock.url=redis://:s3cret@a");
        assertFailsWithoutPassword(app.set("fencelock.url="), output, "is empty");
    }

    @ParameterizedTest
    @ValueSource(
            strings = {
                "fencelock.url=redis://a/?fl.prefix=${STAGE:live}:|fencelock.prefix=${spring.profiles.active}:{a}",
                "fencelock.url=redis-sentinel://:a${b}@a/main?fl.sentinel_password=a${b}",
                "fencelock.url=unix:///run/redis.sock?pass=a${b}",
                "fencelock.url=mongodb://u:a${b}@a.invalid/",
                "fencelock.url=zookeeper://u:a${b}@a.invalid/"
            })
    void resolvedPlaceholdersAndPasswordsPass(String text) throws IOException {
        withFile("application.properties", text).set("fencelock.url").start().close();
    }

    @Test
    void aPasswordThatLooksLikeAPlaceholderLogsIn() throws IOException {
        try (OwnServers servers = new OwnServers(folder)) {
            String server = "127.0.0.1:" + servers.redis("requirepass a${b}c") + "/?fl.request_timeout_ms=60000";
            for (String text : Arrays.asList(
                    "redis://:a${b}c@" + server,
                    "redis://" + server + "&password=a${b}c",
                    "redis://" + server + "&fl.password=a${b}c",
                    "redis://" + server + "|fencelock.password=a${b}c")) {
                try (App app =
                        new App().set(("fencelock.url=" + text).split("\\|")).start()) {
                    app.bean(Fencelock.class).acquire("a").close();
                }
            }
        }
    }

    @ParameterizedTest
    @ExtendWith(OutputCaptureExtension.class)
    @ValueSource(strings = {"memory:", "MEMORY:shop"})
    void aTestOnlyChangesTheUrlAndGetsAWarning(String url, CapturedOutput output) throws IOException {
        String live = "fencelock.url=redis://${HOST}|fencelock.replicas=auto|fencelock.collection=${STAGE}.locks"
                + "|fencelock.username=shop|fencelock.password=s3cret";
        App test = withFile("application.properties", live).set("fencelock.url=" + url, "logging.level.root=warn");
        try (App app = test.start()) {
            app.bean(Fencelock.class).acquire("a").close();
            assertThat(output.getAll())
                    .containsOnlyOnce("exclude no other process")
                    .doesNotContain("s3cret");
        }
    }

    @Test
    @ExtendWith(OutputCaptureExtension.class)
    void aServerGetsNoWarningAboutOtherProcesses(CapturedOutput output) {
        new App()
                .set("fencelock.url=redis://memory:1", "logging.level.dev.fencelock.spring=info")
                .start()
                .close();
        assertThat(output.getAll()).contains("keeps its locks in").doesNotContain("exclude no other process");
    }

    @ParameterizedTest
    @ExtendWith(OutputCaptureExtension.class)
    @CsvSource({
        "mongodb://u:s3cret@a.invalid/shop, '', fencelock.locks",
        "mongodb://a.invalid/shop?fl.collection=shop.leases&w=1, '', shop.leases",
        "mongodb://a.invalid/?w=1&fl.collection=shop.leases, live.locks, live.locks"
    })
    void theLogNamesTheCollectionOfTheLocks(String url, String property, String collection, CapturedOutput output) {
        App app = new App().set("fencelock.url=" + url, "fencelock.collection=" + property);
        app.set("logging.level.dev.fencelock.spring=info").start().close();
        assertThat(output.getAll())
                .contains("keeps its locks in mongodb://a.invalid, in the collection \"" + collection
                        + "\" (from fencelock.url)");
    }

    @Test
    void environmentVariablesAndSystemPropertiesPass() {
        Map<String, Object> variables = new HashMap<>();
        variables.put("FENCELOCK_URL", "memory:");
        variables.put("FENCELOCK_PREFIX", "");
        variables.put("FENCELOCK_TOKEN", "7");
        variables.put("FENCELOCK_SERVICE_HOST", "10.0.0.1");
        variables.put("FENCELOCK_PORT_80_TCP", "tcp://10.0.0.1:80");
        variables.put("SPRING_APPLICATION_JSON", "{\"fencelock\": {\"name\": \"job\"}}");
        Map<String, Object> system = new HashMap<>();
        system.put("fencelock.tmpdir", "/var/tmp");
        StandardEnvironment environment = new StandardEnvironment();
        environment.getPropertySources().addLast(new MapPropertySource("systemProperties", system));
        environment.getPropertySources().addLast(new SystemEnvironmentPropertySource("systemEnvironment", variables));
        try (App app = new App()
                .set("fencelock.url")
                .customize(builder -> builder.environment(environment))
                .start()) {
            assertThat(app.bean(FencelockProperties.class).getPrefix()).isEmpty();
            assertThat(environment.getProperty("fencelock.name")).isEqualTo("job");
        }
    }

    /** Prepares an application whose application.properties has this text, and imports .env and the secrets. */
    private App withImports(String text, String... files) throws IOException {
        Files.createDirectories(folder.resolve("secrets/fencelock"));
        for (String file : files) {
            String[] parts = file.split(": ", 2);
            Files.writeString(folder.resolve(parts[0]), parts[1].replace('|', '\n') + "\n");
        }
        String imports = "spring.config.import=optional:file:%s/.env[.properties],configtree:%<s/secrets/|";
        return withFile("application.properties", imports.formatted(folder) + text)
                .set("fencelock.url");
    }

    private static String urlOf(App prepared) {
        try (App app = prepared.start()) {
            return app.bean(FencelockProperties.class).getUrl();
        }
    }

    @ParameterizedTest
    @CsvSource({
        "'', .env: FENCELOCK_URL=memory:a, memory:a",
        "'', .env: \ufeffFENCELOCK_URL=memory:a, memory:a",
        "'', .env: export FENCELOCK_URL=memory:a|export PORT=1, memory:a",
        "'', secrets/FENCELOCK_URL: memory:a, memory:a",
        "'', secrets/fencelock_url: memory:a, memory:a",
        "'', secrets/fencelock/url: memory:a, memory:a",
        "FENCELOCK_URL=memory:a, .env: PORT=1, memory:a",
        "fencelock.url=memory:b, .env: FENCELOCK_URL=memory:a, memory:a",
        "FENCELOCK_URL=memory:b, .env: fencelock.url=memory:a, memory:a",
        "fencelock.url=${FENCELOCK_URL}, .env: FENCELOCK_URL=memory:a, memory:a",
        "fencelock.url=${FENCELOCK_URL_OLD:memory:b}, .env: FENCELOCK_URL=memory:a, memory:a",
        "app.fencelock.url=memory:a|fencelock.url=${app.fencelock.url}, .env: PORT=1, memory:a",
        "fencelock.url=${FENCELOCK_URL}-b, secrets/FENCELOCK_URL: memory:a, memory:a-b",
        "fencelock.url=${FENCELOCK_URL:memory:b}, .env: export FENCELOCK_URL=memory:a, memory:a"
    })
    void g1TheUrlsVariableCountsInEachFile(String text, String file, String url) throws IOException {
        assertThat(urlOf(withImports(text, file))).isEqualTo(url);
    }

    @Configuration(proxyBeanMethods = false)
    @PropertySource("file:${variables}")
    static class WithPropertySource {}

    @Test
    void g1TheUrlsVariableCountsInOtherSourcesWithTheirPrecedence() throws IOException {
        String[] file = {".env: FENCELOCK_URL=memory:file"};
        assertThat(urlOf(withImports("", file).set("FENCELOCK_URL=memory:a"))).isEqualTo("memory:a");
        assertThat(urlOf(withImports("", file).set("fencelock.url=memory:b"))).isEqualTo("memory:b");
        StandardEnvironment environment = new StandardEnvironment();
        environment
                .getPropertySources()
                .addFirst(new MapPropertySource("systemProperties", Map.of("FENCELOCK_URL", "memory:c")));
        assertThat(urlOf(withImports("", file).customize(builder -> builder.environment(environment))))
                .isEqualTo("memory:c");
        App annotated = new App().set("fencelock.url", "variables=" + folder.resolve(".env"));
        assertThat(urlOf(annotated.beans(WithPropertySource.class))).isEqualTo("memory:file");
    }

    @Test
    void aLazyUrlIsNotReadBeforeTheBeansExist() {
        AtomicBoolean hasStarted = new AtomicBoolean();
        StandardEnvironment environment = new StandardEnvironment();
        // A test's @DynamicPropertySource can ask a container that only starts as a bean.
        environment.getPropertySources().addFirst(new MapPropertySource("lazy", Map.of("fencelock.url", "memory:a")) {
            @Override
            public Object getProperty(String name) {
                assertThat(hasStarted.get() || !containsProperty(name)).isTrue();
                return super.getProperty(name);
            }
        });
        VariableSources.add(environment);
        hasStarted.set(true);
        assertThat(environment.getProperty("fencelock.url")).isEqualTo("memory:a");
    }

    @Test
    void g1TheOtherVariablesCountInASecretThatAlsoHasCertificates() throws IOException {
        App prepared = withImports(
                "",
                ".env: FENCELOCK_USERNAME=shop|FENCELOCK_JDBC_INITIALIZE_SCHEMA=never|FENCELOCK_EVICTSTALE=true",
                "secrets/FENCELOCK_URL: memory:",
                "secrets/FENCELOCK_PREFIX: shop:",
                "secrets/FENCELOCK_PASSWORD: s3cret",
                "secrets/FENCELOCK_CA: -----BEGIN|-----END",
                "secrets/ca.pem: -----BEGIN|-----END",
                "secrets/fencelock.crt: -----BEGIN|-----END",
                "secrets/fencelock/tls.key: -----BEGIN|-----END");
        try (App app = prepared.start()) {
            assertThat(app.bean(FencelockProperties.class))
                    .extracting("prefix", "username", "password", "evictStale")
                    .containsExactly("shop:", "shop", "s3cret", true);
            assertThat(app.context().containsBean("fencelockTableInitializer")).isFalse();
        }
    }

    @ParameterizedTest
    @CsvSource({
        ".env: FENCELOCK_URL=, is empty",
        ".env: FENCELOCK_URL=\"memory:\", a quote",
        ".env: FENCELOCK_URL=memory:|FENCELOCK_TTL=30, Add a unit"
    })
    void aWrongVariableInAFileStopsTheStart(String file, String reason) throws IOException {
        assertThatThrownBy(withImports("", file)::start).hasMessageContaining(reason);
    }

    @ParameterizedTest
    @CsvSource({
        "application.yml, spring:|  fencelock:|    url: s3cret, spring.fencelock.url",
        "application.yml, spring:|  data:|    fencelock:|      prefix: s3cret, spring.data.fencelock.prefix",
        "application.properties, spring.data.redis.fencelock.url=s3cret, spring.data.redis.fencelock.url",
        "application.yml, spring:|  jpa:|    fencelock:|      url: s3cret, spring.jpa.fencelock.url",
        "application.yml, server:|  fencelock:|    prefix: s3cret, server.fencelock.prefix",
        "application.properties, spring.fencelock.uri=s3cret, spring.fencelock.uri"
    })
    void g1APropertyBelowSpringStopsTheStart(String file, String text, String name) throws IOException {
        assertThatThrownBy(withFile(file, text)::start)
                .hasMessageContainingAll("unknown property " + name + " (", file, "not below spring")
                .hasMessageNotContaining("s3cret");
    }

    @Test
    void g1AVariableBelowSpringStopsTheStart() {
        StandardEnvironment environment = new StandardEnvironment();
        Map<String, Object> variables = Map.of("SPRING_FENCELOCK_URL", "s3cret", "SPRING_FENCELOCK_PORT", "80");
        environment.getPropertySources().addLast(new SystemEnvironmentPropertySource("systemEnvironment", variables));
        assertThatThrownBy(new App().customize(builder -> builder.environment(environment))::start)
                .hasMessageContaining("unknown property spring.fencelock.url (")
                .hasMessageNotContainingAny("s3cret", "fencelock.port");
    }

    private static Set<String> find(String pattern, String text) {
        Set<String> found = new TreeSet<>();
        for (Matcher match = Pattern.compile(pattern).matcher(text); match.find(); ) {
            found.add(match.group(1));
        }
        return found;
    }

    @Test
    void eachDocumentedPropertyExistsAndEachPropertyPasses() throws IOException {
        Set<String> names;
        String file = "/META-INF/spring-configuration-metadata.json";
        try (InputStream metadata = FencelockProperties.class.getResourceAsStream(file)) {
            String text = StreamUtils.copyToString(metadata, StandardCharsets.UTF_8);
            names = find("\"name\": \"(fencelock\\.(?!jdbc\")[^\"]*)", text);
        }
        String rows = Files.readAllLines(Path.of(DocsTest.STARTER)).stream()
                .filter(line -> line.startsWith("| `fencelock."))
                .reduce("", (all, row) -> all + row.split("\\|")[1]);
        assertThat(find("`(.*?)`", rows)).isNotEmpty().isSubsetOf(names);
        withFile("application.properties", String.join("=|", names) + "=")
                .set("fencelock.order=1", "fencelock.evict-stale=false", "fencelock.jdbc.allow-lazy-routing=false")
                .start()
                .close();
    }
}
