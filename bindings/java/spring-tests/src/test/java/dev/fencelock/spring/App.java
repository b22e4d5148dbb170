package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.fencelock.Fencelock;
import dev.fencelock.LockInfo;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeSet;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Consumer;
import java.util.regex.Pattern;
import org.springframework.boot.SpringBootVersion;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.boot.context.annotation.ImportCandidates;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Configuration;

/** A Spring Boot application that only has the starter and the auto-configurations that you name. */
final class App implements AutoCloseable {
    /** The major version of Spring Boot. */
    static final int BOOT = Integer.parseInt(SpringBootVersion.getVersion().split("\\.")[0]);

    // Arguments for `with`. They match the names of both versions of Spring Boot.
    static final String JDBC = "DataSource|DataSourceTransactionManager|JdbcTemplate";
    static final String JPA = "HibernateJpa";
    static final String MYBATIS = "Mybatis";
    static final String REDIS = "(Data)?Redis";
    static final String MONGODB = "Mongo|MongoData|DataMongo";
    static final String HEALTH = "Health(Contributor|ContributorRegistry|Endpoint)|Endpoint";

    private static final String ALWAYS =
            "Fencelock.*|Aop|PropertyPlaceholder|ConfigurationProperties|Transaction(ManagerCustomization)?";
    private static final List<String> AUTO_CONFIGURATIONS =
            ImportCandidates.load(AutoConfiguration.class, null).getCandidates();

    private static final Set<App> RUNNING = ConcurrentHashMap.newKeySet();

    @Configuration(proxyBeanMethods = false)
    @EnableAutoConfiguration
    static class Root {}

    private final SpringApplicationBuilder builder = new SpringApplicationBuilder(Root.class);
    private final List<String> excluded = new ArrayList<>(AUTO_CONFIGURATIONS);
    private final Map<String, String> properties = new HashMap<>();
    private ConfigurableApplicationContext context;
    private Fencelock other;
    private String otherUrl;

    /** Prepares an application without a database. Its locks are in memory. */
    App() {
        with(ALWAYS);
        set(
                "fencelock.url=memory:" + UUID.randomUUID(),
                "logging.level.root=error",
                "spring.main.banner-mode=off",
                "spring.main.web-application-type=none",
                "spring.main.register-shutdown-hook=false",
                "spring.datasource.hikari.minimum-idle=0",
                "spring.datasource.hikari.maximum-pool-size=8",
                "spring.jpa.hibernate.ddl-auto=none");
    }

    /** Prepares an application with JDBC. All applications on one database share their locks. */
    App(Database database) {
        this();
        with(JDBC).set("spring.datasource.url=" + database.url, "fencelock.url=memory:" + database.name);
    }

    /** Adds auto-configurations. Each pattern matches simple names without "AutoConfiguration". */
    App with(String... patterns) {
        for (String pattern : patterns) {
            Pattern names = Pattern.compile("\\.(" + pattern + ")AutoConfiguration$");
            assertTrue(AUTO_CONFIGURATIONS.stream().anyMatch(names.asPredicate()), "no match for " + pattern);
            excluded.removeIf(names.asPredicate());
        }
        return this;
    }

    App withoutStarter() {
        excluded.add(FencelockAutoConfiguration.class.getName());
        return this;
    }

    /** Adds beans and configuration classes. */
    App beans(Class<?>... classes) {
        builder.sources(classes);
        return this;
    }

    /** Sets properties in the form {@code key=value}. A key alone removes the property. */
    App set(String... settings) {
        for (String setting : settings) {
            String[] parts = setting.split("=", 2);
            if (parts.length == 2) {
                properties.put(parts[0], parts[1]);
            } else {
                properties.remove(setting);
            }
        }
        return this;
    }

    /** Removes {@code fencelock.url}. {@link #other} then uses this URL, where the test expects the locks. */
    App withoutUrl(String expected) {
        otherUrl = expected;
        return set("fencelock.url");
    }

    App customize(Consumer<SpringApplicationBuilder> customizer) {
        customizer.accept(builder);
        return this;
    }

    App start() {
        properties.put("spring.autoconfigure.exclude", String.join(",", excluded));
        context = builder.run(
                properties.entrySet().stream().map(each -> "--" + each).toArray(String[]::new));
        RUNNING.add(this);
        return this;
    }

    ConfigurableApplicationContext context() {
        return context;
    }

    <T> T bean(Class<T> type) {
        return context.getBean(type);
    }

    /** Returns the sorted names that the current thread holds in any running application. */
    static List<String> held() {
        Set<String> names = new TreeSet<>();
        for (App app : RUNNING) {
            if (app.context.isActive()) {
                Fencelock client = app.bean(Fencelock.class);
                client.list().stream()
                        .map(LockInfo::name)
                        .filter(name -> client.lock(name).isHeldByCurrentThread())
                        .forEach(names::add);
            }
        }
        return new ArrayList<>(names);
    }

    /** Returns a second client for {@code fencelock.url}, which stands for another process. */
    synchronized Fencelock other() {
        if (other == null) {
            other = Fencelock.connect(properties.getOrDefault("fencelock.url", otherUrl));
        }
        return other;
    }

    @Override
    public void close() {
        RUNNING.remove(this);
        if (context != null) {
            context.close();
        }
        if (other != null) {
            other.forceClose();
        }
    }
}
