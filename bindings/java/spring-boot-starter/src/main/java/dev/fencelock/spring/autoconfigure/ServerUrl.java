package dev.fencelock.spring.autoconfigure;

import dev.fencelock.InvalidArgumentException;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Set;
import java.util.TreeSet;
import org.springframework.beans.BeanWrapper;
import org.springframework.beans.PropertyAccessorFactory;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.core.annotation.AnnotationUtils;
import org.springframework.util.StringUtils;

/** Builds fencelock's URL from one of Spring Boot's beans of properties, through its public getters. */
final class ServerUrl {
    // The other options of a MongoDB URL only tune the application's own client.
    private static final String COPIED_OPTION =
            "(?i)(tls|ssl|authSource|replicaSet|directConnection|srvServiceName)=.*|authMechanism=(SCRAM.*|PLAIN)";
    private static final String UNSUPPORTED_OPTION = "(?i)(tls|ssl|auth|proxy|loadBalanced).*(?<!=false)";

    /** MongoDB's {@code authMechanismProperties} can contain a session token. */
    private static final String PASSWORD_OPTION = "(?i)[?&]([\\w.]*pass(word)?|authMechanismProperties)=[^&]*";

    /** Matches a MongoDB option with free text, as in {@code appName=@shop@}, unless it may end in {@code @host/}. */
    private static final String TEXT_OPTION = "(?i)(?<=[?&;])(appName|readPreferenceTags)=[^&;/]*(?=[&;]|$)";

    private final BeanWrapper properties;
    private final List<String> options = new ArrayList<>();
    private final Set<String> withPlaceholder = new TreeSet<>();

    ServerUrl(Object properties) {
        this.properties = PropertyAccessorFactory.forBeanPropertyAccess(properties);
    }

    String redis(Object connectionFactory) {
        return resolved(redisUrl(connectionFactory));
    }

    private String redisUrl(Object connectionFactory) {
        reject("ssl.bundle", "masterreplica.nodes");
        boolean usesTls = enablesTls() || get("url").startsWith("rediss:");
        checkStores(usesTls);
        String scheme = usesTls ? "rediss" : "redis";
        if (has("url")) {
            reject("sentinel.master", "cluster.nodes");
            rejectAmbiguousPassword("url", get("url"));
            // The URL and a property can both name a database, so ask for the one that the application uses.
            BeanWrapper factory = PropertyAccessorFactory.forBeanPropertyAccess(connectionFactory);
            Object database = factory.getPropertyValue("database");
            // Spring Boot takes a single word before the `@` for the password.
            String server = URI.create(get("url")).getRawAuthority().replaceFirst("^[^:]*@", ":$0");
            return scheme + "://" + server + "/" + database;
        } else if (has("sentinel.master")) {
            addOption("fl.sentinel_user", get("sentinel.username"));
            addOption("fl.sentinel_password", get("sentinel.password"));
            String path = "/" + encode(get("sentinel.master")) + "/" + get("database");
            return withOptions(scheme + "-sentinel://" + credentials() + get("sentinel.nodes") + path, options);
        } else if (has("cluster.nodes")) {
            return scheme + "-cluster://" + credentials() + get("cluster.nodes");
        }
        return scheme + "://" + credentials() + address() + "/" + get("database");
    }

    String mongoDb() {
        reject("ssl.bundle");
        String url = has("uri") ? mongoDbOfUri() : mongoDbOfHosts();
        if (enablesTls()) {
            options.removeIf(option -> option.matches("(?i)(tls|ssl)=.*"));
            options.add("tls=true");
        }
        checkStores(url.startsWith("mongodb+srv:") || hasOption("(tls|ssl)=true"));
        // Java's driver doesn't look for the other members of a replica set then.
        if (url.matches("mongodb://(.*@)?[^,]*") && !hasOption("(replicaSet|directConnection)=.*")) {
            options.add("directConnection=true");
        }
        return resolved(withOptions(url, options));
    }

    /** Fails if the URL has an unresolved placeholder, and names the properties that have one. */
    private String resolved(String url) {
        ClientFactory.rejectPlaceholder(String.join(" or ", withPlaceholder), withoutPasswords(url));
        return url;
    }

    /** Applies the core's rule to the whole URL, because the core doesn't get the part after a ? or #. */
    private void rejectAmbiguousPassword(String name, String url) {
        if (url.matches("(?s)[^/]*//[^/?#]*[/?#].*@.*")) {
            throw new InvalidArgumentException(fullName(name) + " has an @ after a /, ? or #; percent-encode these"
                    + " characters as %2F, %3F and %23 in a password, and @ as %40 in a path or an option");
        }
    }

    private String mongoDbOfUri() {
        rejectAmbiguousPassword("uri", get("uri").replaceAll(TEXT_OPTION, ""));
        String url = get("uri").split("\\?")[0];
        for (String option : get("uri").substring(url.length()).split("[?&;]")) {
            if (option.matches(COPIED_OPTION)) {
                options.add(option);
            } else if (option.matches(UNSUPPORTED_OPTION)) {
                throw new InvalidArgumentException("its URI has the option " + option.split("=")[0]);
            }
        }
        return url.matches(".*//.*/.*") ? url : url + "/";
    }

    private String mongoDbOfHosts() {
        addOption("replicaSet", get("replicaSetName"));
        if (has("username")) {
            String source = has("authenticationDatabase") ? "authenticationDatabase" : "mongoClientDatabase";
            addOption("authSource", get(source));
        }
        String scheme = has("protocol") ? get("protocol") : "mongodb";
        String hosts = address() + (has("additionalHosts") ? "," + get("additionalHosts") : "");
        return scheme + "://" + credentials() + hosts + "/";
    }

    /** Fails if one of these properties is set. */
    void reject(String... names) {
        for (String name : names) {
            if (has(name)) {
                throw new InvalidArgumentException(fullName(name) + " is set");
            }
        }
    }

    private String fullName(String name) {
        Class<?> type = properties.getWrappedClass();
        ConfigurationProperties annotation = AnnotationUtils.findAnnotation(type, ConfigurationProperties.class);
        return annotation.prefix() + "." + name;
    }

    /** Fails if TLS would need the stores of the JVM, which the core can't read. */
    private static void checkStores(boolean usesTls) {
        for (String store : List.of("javax.net.ssl.trustStore", "javax.net.ssl.keyStore")) {
            if (usesTls && System.getProperty(store) != null) {
                throw new InvalidArgumentException(store + " is set");
            }
        }
    }

    /** Returns a property as text, which is empty if it isn't set or if this version lacks it. */
    private String get(String name) {
        Object value = properties.isReadableProperty(name) ? properties.getPropertyValue(name) : null;
        if (String.valueOf(value).contains("${")) {
            withPlaceholder.add(fullName(name));
        }
        return switch (value) {
            case null -> "";
            case Collection<?> elements -> StringUtils.collectionToCommaDelimitedString(elements);
            case char[] password -> new String(password);
            default -> value.toString();
        };
    }

    private boolean has(String name) {
        return !get(name).isEmpty();
    }

    private boolean enablesTls() {
        return get("ssl.enabled").equals("true");
    }

    private String credentials() {
        return has("password") ? encode(get("username")) + ":" + encode(get("password")) + "@" : "";
    }

    private String address() {
        String host = has("host") ? get("host") : "localhost";
        boolean isIpv6 = host.matches("\\p{XDigit}*:\\p{XDigit}*:.*");
        return (isIpv6 ? "[" + host + "]" : host) + (has("port") ? ":" + get("port") : "");
    }

    private void addOption(String name, String value) {
        if (!value.isEmpty()) {
            options.add(name + "=" + encode(value));
        }
    }

    private boolean hasOption(String pattern) {
        return options.stream().anyMatch(option -> option.matches("(?i)" + pattern));
    }

    private static String withOptions(String url, List<String> options) {
        return options.isEmpty() ? url : url + "?" + String.join("&", options);
    }

    private static String encode(String text) {
        StringBuilder encoded = new StringBuilder();
        for (byte each : text.getBytes(StandardCharsets.UTF_8)) {
            boolean isPlain = each > 0 && (Character.isLetterOrDigit(each) || "-._~".indexOf(each) >= 0);
            encoded.append(isPlain ? String.valueOf((char) each) : String.format("%%%02X", each));
        }
        return encoded.toString();
    }

    /**
     * Returns the URL without its passwords, for checks but not for messages. If the text before the
     * last {@code @} isn't all credentials, the core rejects the URL.
     */
    static String withoutPasswords(String url) {
        return url.replaceFirst("(?s)^([^/]*//[^:/?#]*:).*@", "$1@").replaceAll(PASSWORD_OPTION, "");
    }
}
