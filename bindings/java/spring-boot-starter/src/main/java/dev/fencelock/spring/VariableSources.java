package dev.fencelock.spring;

import java.io.IOException;
import java.io.StringReader;
import java.io.UncheckedIOException;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Properties;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.source.ConfigurationPropertySources;
import org.springframework.boot.origin.OriginLookup;
import org.springframework.boot.origin.TextResourceOrigin;
import org.springframework.core.env.ConfigurableEnvironment;
import org.springframework.core.env.MapPropertySource;
import org.springframework.core.env.MutablePropertySources;
import org.springframework.core.env.PropertySource;

/**
 * Makes {@code FENCELOCK_URL} set {@code fencelock.url} in each property source, and likewise for the other
 * properties. Spring Boot only does so for real environment variables, so a service with an imported
 * {@code .env} or a mounted secret would lock on its cache's server.
 */
final class VariableSources {
    private static final String NAME = "fencelock's variables in ";

    /** A byte order mark becomes a part of a file's first key, and looks different in ISO 8859-1. */
    private static final List<String> MARKS = List.of("", "\ufeff", "\u00ef\u00bb\u00bf");

    private VariableSources() {}

    /** Adds a source directly after each source that has variables. Replaces those of an earlier call. */
    static void add(ConfigurableEnvironment environment) {
        MutablePropertySources sources = environment.getPropertySources();
        sources.stream()
                .map(PropertySource::getName)
                .filter(name -> name.startsWith(NAME))
                .forEach(sources::remove);
        Binder unresolved = new Binder(ConfigurationPropertySources.get(environment));
        for (PropertySource<?> source : sources) {
            if (!ConfigurationPropertySources.isAttachedConfigurationPropertySource(source)) {
                Map<String, Object> found = find(source, unresolved);
                if (!found.isEmpty()) {
                    sources.addAfter(source.getName(), new MapPropertySource(NAME + source.getName(), found));
                }
            }
        }
    }

    /** Only reads the known names, because a secret's folder may hold other files. */
    private static Map<String, Object> find(PropertySource<?> source, Binder unresolved) {
        Properties exported = exported(source);
        Map<String, Object> found = new HashMap<>();
        for (String name : PropertyCheck.KNOWN) {
            for (String variable : variablesOf(name)) {
                Object value = exported.get(variable);
                for (String mark : MARKS) {
                    value = value == null ? source.getProperty(mark + variable) : value;
                }
                if (value != null) {
                    found.put(variable, value.toString());
                    // A property such as ${FENCELOCK_URL}/2 already reads the variable, and keeps its own part.
                    String text =
                            unresolved.bind("fencelock." + name, String.class).orElse("");
                    if (!text.contains("${" + variable + "}") && !text.contains("${" + variable + ":")) {
                        found.putIfAbsent("fencelock." + name, value.toString());
                    }
                }
            }
        }
        return found;
    }

    private static List<String> variablesOf(String name) {
        String variable = "FENCELOCK_" + name.toUpperCase(Locale.ROOT).replace('.', '_');
        List<String> variables = new ArrayList<>(List.of(variable.replace("-", ""), variable.replace('-', '_')));
        if (name.equals("url")) {
            // Secrets often have such names. Other languages would ignore a prefix that is spelled like this.
            variables.addAll(List.of("fencelock_url", "fencelock-url"));
        }
        return variables;
    }

    /** Reads a file's lines such as {@code export NAME=value}, all of which Spring takes for one key. */
    private static Properties exported(PropertySource<?> source) {
        Properties exported = new Properties();
        if (OriginLookup.getOrigin(source, "export") instanceof TextResourceOrigin origin) {
            try {
                String text = origin.getResource().getContentAsString(StandardCharsets.UTF_8);
                for (String line : text.lines().toList()) {
                    if (line.matches("\ufeff?\\s*export\\s+FENCELOCK_.*")) {
                        exported.load(new StringReader(line.substring(line.indexOf("FENCELOCK_"))));
                    }
                }
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
        }
        return exported;
    }
}
