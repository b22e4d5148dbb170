package dev.fencelock.spring;

import dev.fencelock.InvalidArgumentException;
import dev.fencelock.spring.autoconfigure.FencelockProperties;
import java.util.List;
import java.util.Objects;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import java.util.stream.StreamSupport;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.source.ConfigurationPropertyName;
import org.springframework.boot.context.properties.source.ConfigurationPropertySource;
import org.springframework.boot.context.properties.source.ConfigurationPropertySources;
import org.springframework.boot.context.properties.source.InvalidConfigurationPropertyValueException;
import org.springframework.boot.context.properties.source.IterableConfigurationPropertySource;
import org.springframework.boot.env.ConfigTreePropertySource;
import org.springframework.core.env.Environment;
import org.springframework.core.env.PropertySource;
import org.springframework.core.env.SystemEnvironmentPropertySource;

/** Fails the startup if Spring would ignore a property, or take its seconds for milliseconds. */
final class PropertyCheck {
    private static final ConfigurationPropertyName ROOT = ConfigurationPropertyName.of("fencelock");

    static final List<String> KNOWN = List.of(
            "url",
            "username",
            "password",
            "prefix",
            "collection",
            "replicas",
            "restart-grace",
            "timeout",
            "ttl",
            "order",
            "evict-stale",
            "jdbc.initialize-schema",
            "jdbc.allow-lazy-routing");

    /** The sources that aren't files. Others use the prefix there, as in FENCELOCK_TOKEN and -Dfencelock.tmpdir. */
    private static final List<String> UNCHECKED_SOURCES =
            List.of("systemEnvironment", "systemProperties", "spring.application.json", "defaultProperties");

    /** The places where fencelock's properties end up if they are indented too far. */
    private static final List<ConfigurationPropertyName> WRONG_ROOTS = Stream.of(
                    "spring", "spring.data", "spring.data.redis", "spring.data.mongodb", "spring.mongodb")
            .map(parent -> ConfigurationPropertyName.of(parent + ".fencelock"))
            .toList();

    /** Matches a property that moves the locks, at any depth of a block that belongs to Spring Boot. */
    private static final Pattern IN_OTHER_BLOCK =
            Pattern.compile("(spring|server|management|logging)\\.(.+\\.)?fencelock\\.(url|prefix|collection)");

    private PropertyCheck() {}

    static void run(Environment environment) {
        checkNames(environment);
        for (String name : List.of("fencelock.timeout", "fencelock.ttl", "fencelock.restart-grace")) {
            String time = Binder.get(environment).bind(name, String.class).orElse("");
            if (FencelockProperties.lacksUnit(time)) {
                throw new InvalidConfigurationPropertyValueException(name, time, "Add a unit, as in 500ms or 30s");
            }
        }
    }

    /** Shows no value, unlike the report for {@code ignoreUnknownFields}, because it could be a password. */
    private static void checkNames(Environment environment) {
        String unknown = StreamSupport.stream(
                        ConfigurationPropertySources.get(environment).spliterator(), false)
                .filter(IterableConfigurationPropertySource.class::isInstance)
                .flatMap(source -> ((IterableConfigurationPropertySource) source)
                        .stream().filter(name -> isWrong(name, source)).map(source::getConfigurationProperty))
                .filter(Objects::nonNull)
                .map(property -> "unknown property " + property.getName() + " (" + property.getOrigin() + ")")
                .collect(Collectors.joining("; "));
        if (!unknown.isEmpty()) {
            throw new InvalidArgumentException(unknown + ". fencelock has the properties " + String.join(", ", KNOWN)
                    + ", below fencelock at the top level and not below spring"
                    + ". Other options belong in the URL, in @Locked or in LockOptions, and fencelock.tmpdir needs -D");
        }
    }

    private static boolean isWrong(ConfigurationPropertyName name, ConfigurationPropertySource source) {
        if (IN_OTHER_BLOCK.matcher(name.toString()).matches()) {
            return true;
        }
        boolean isChecked = isChecked(source) && !isCertificate(name, source);
        return ROOT.isAncestorOf(name)
                ? isChecked && !isKnown(ROOT, name)
                : WRONG_ROOTS.stream().anyMatch(root -> root.isAncestorOf(name) && (isChecked || isKnown(root, name)));
    }

    /** Returns true for a file such as fencelock/ca.pem in a mounted secret. */
    private static boolean isCertificate(ConfigurationPropertyName name, ConfigurationPropertySource source) {
        return source.getUnderlyingSource() instanceof ConfigTreePropertySource
                && name.getLastElement(ConfigurationPropertyName.Form.UNIFORM).matches("pem|crt|cer|key|p12|jks");
    }

    private static boolean isChecked(ConfigurationPropertySource source) {
        return source.getUnderlyingSource() instanceof PropertySource<?> underlying
                && !(underlying instanceof SystemEnvironmentPropertySource)
                && !UNCHECKED_SOURCES.contains(underlying.getName());
    }

    /** Ignores case, dashes and underscores, as Spring does. */
    private static boolean isKnown(ConfigurationPropertyName root, ConfigurationPropertyName name) {
        return KNOWN.stream().map(root::append).anyMatch(name::equals);
    }
}
