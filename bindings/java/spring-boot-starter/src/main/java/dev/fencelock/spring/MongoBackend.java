package dev.fencelock.spring;

import static dev.fencelock.spring.UnusableSetting.rejectIf;

import com.mongodb.MongoClientSettings;
import com.mongodb.MongoCredential;
import com.mongodb.ServerAddress;
import com.mongodb.UnixServerAddress;
import com.mongodb.connection.ClusterSettings;
import com.mongodb.connection.SslSettings;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.function.Supplier;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Collectors;

/** Reads the settings of a blocking or a reactive {@code MongoClient}. */
final class MongoBackend {
    private static final List<String> MECHANISMS =
            Arrays.asList(null, "SCRAM-SHA-1", "SCRAM-SHA-256", "MONGODB-X509", "PLAIN");
    private static final Pattern PATH = Pattern.compile("^[^/]*//[^/?]*/([^?.]+)");

    private MongoBackend() {}

    /**
     * Returns the deployment of the client.
     *
     * @param database the database of the locks, or an empty text for the default
     * @param ofSpringBoot returns the certificates from which Spring Boot made an {@code SSLContext}
     */
    static Backend of(Object client, String database, Supplier<Certificates> ofSpringBoot) {
        // The driver's classes have this getter, but their interfaces don't.
        Object found = Reflection.get(MongoProxy.unwrap(client), "getSettings");
        rejectIf(!(found instanceof MongoClientSettings), "the class " + client.getClass().getName());
        MongoClientSettings settings = (MongoClientSettings) found;
        rejectIf(Reflection.get(settings, "getSocketSettings", "getProxySettings", "getHost") != null, "a proxy");
        rejectIf(Reflection.get(settings, "getInetAddressResolver") != null, "an InetAddressResolver");
        rejectIf(Reflection.get(settings, "getDnsClient") != null, "a DnsClient");

        List<String> options = new ArrayList<>();
        options.add(Backend.option("tls", settings.getSslSettings().isEnabled()));
        ClusterSettings cluster = settings.getClusterSettings();
        String scheme = cluster.getSrvHost() == null ? "mongodb://" : "mongodb+srv://";
        String url = scheme + credentials(settings.getCredential(), options) + hosts(cluster, options);
        url += "/" + Backend.encoded(database);
        return new Backend(Backend.withOptions(url, options), certificates(settings, ofSpringBoot));
    }

    /** Returns the database that a URL names. Without a URL, returns the property {@code database}. */
    static String database(String url, String property) {
        Matcher path = PATH.matcher(url);
        return url.isEmpty() ? property : path.find() ? path.group(1) : "";
    }

    /** Returns the text before the hosts, and adds the options that belong to it. */
    private static String credentials(MongoCredential credential, List<String> options) {
        if (credential == null) {
            return "";
        }
        String mechanism = credential.getMechanism();
        rejectIf(!MECHANISMS.contains(mechanism), "the authentication mechanism " + mechanism);
        options.add(Backend.option("authSource", credential.getSource()));
        if (mechanism != null) {
            options.add(Backend.option("authMechanism", mechanism));
        }
        if (credential.getUserName() == null) {
            return "";
        }
        char[] password = credential.getPassword();
        String user = Backend.encoded(credential.getUserName());
        return user + (password == null ? "" : ":" + Backend.encoded(new String(password))) + "@";
    }

    /** Returns the hosts, and adds the options that belong to them. */
    private static String hosts(ClusterSettings cluster, List<String> options) {
        String mode = cluster.getMode().name();
        rejectIf(mode.equals("LOAD_BALANCED"), "a load balancer");
        if (cluster.getRequiredReplicaSetName() != null) {
            options.add(Backend.option("replicaSet", cluster.getRequiredReplicaSetName()));
        }
        if (cluster.getSrvHost() != null) {
            Object service = Reflection.get(cluster, "getSrvServiceName");
            if (service != null) {
                options.add(Backend.option("srvServiceName", service));
            }
            return cluster.getSrvHost();
        }
        if (mode.equals("SINGLE")) {
            options.add("directConnection=true");
        }
        return cluster.getHosts().stream().map(MongoBackend::address).collect(Collectors.joining(","));
    }

    private static String address(ServerAddress server) {
        return server instanceof UnixServerAddress
                ? Backend.encoded(server.getHost())
                : Backend.address(server.getHost(), server.getPort());
    }

    private static Certificates certificates(MongoClientSettings settings, Supplier<Certificates> ofSpringBoot) {
        SslSettings tls = settings.getSslSettings();
        if (!tls.isEnabled()) {
            return null;
        }
        rejectIf(tls.isInvalidHostNameAllowed(), "TLS without a full check of the server's certificate");
        for (String getter : Arrays.asList("getTransportSettings", "getStreamFactoryFactory")) {
            Object transport = Reflection.get(settings, getter);
            rejectIf(
                    Reflection.hasField(transport, "sslContext") && Reflection.field(transport, "sslContext") != null,
                    "an SslContext of Netty");
        }
        return tls.getContext() == null ? Certificates.ofJvm() : ofSpringBoot.get();
    }
}
