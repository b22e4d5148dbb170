package dev.fencelock.spring;

import dev.fencelock.ClientOptions;
import dev.fencelock.Fencelock;
import dev.fencelock.UnavailableException;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;

/** The server that keeps the locks, and the certificates for it. */
final class Backend {
    private static final ClientOptions LAZY = ClientOptions.defaults().lazy(true);

    final String url;

    /** Null without TLS, or if the URL names the files itself. */
    private final Certificates certificates;

    Backend(String url, Certificates certificates) {
        this.url = url;
        this.certificates = certificates;
    }

    /** Returns a client. The server may start later, unless the client has a private key. */
    Fencelock connect() {
        if (certificates == null) {
            return Fencelock.connect(url, LAZY);
        }
        // The core reads the files when it first connects, so only an eager client lets them be deleted.
        try (PemFile authorities = new PemFile(certificates.authorities);
                PemFile identity = certificates.identity == null ? null : new PemFile(certificates.identity)) {
            try {
                return Fencelock.connect(urlWith(authorities, identity));
            } catch (UnavailableException error) {
                if (identity != null) {
                    throw error;
                }
                authorities.keepUntilExit();
                return Fencelock.connect(urlWith(authorities, null), LAZY);
            }
        }
    }

    private String urlWith(PemFile authorities, PemFile identity) {
        boolean isMongoDb = url.startsWith("mongodb");
        List<String> options = new ArrayList<>();
        options.add(option(isMongoDb ? "tlsCAFile" : "fl.tls_ca", authorities.path));
        if (identity != null && isMongoDb) {
            options.add(option("tlsCertificateKeyFile", identity.path));
        } else if (identity != null) {
            options.add(option("fl.tls_cert", identity.path));
            options.add(option("fl.tls_key", identity.path));
        }
        return withOptions(url, options);
    }

    /** Returns the URL without its credentials, and with only those options that say where the locks are. */
    @Override
    public String toString() {
        String beforeOptions = url.split("\\?", 2)[0];
        if (url.lastIndexOf('@') > beforeOptions.length()) {
            // A password has an unescaped `?` or `@`, so no part after the scheme is safe to show.
            return url.substring(0, url.indexOf(':') + 1);
        }
        List<String> options = new ArrayList<>(Arrays.asList(url.substring(beforeOptions.length()).split("[?&]")));
        options.removeIf(option -> !option.matches("fl\\.(prefix|collection|root)=.*"));
        return withOptions(beforeOptions.replaceFirst("(?s)(:/*).*@", "$1"), options);
    }

    // Parts of URLs.

    static String withOptions(String url, List<String> options) {
        return options.isEmpty() ? url : url + (url.contains("?") ? "&" : "?") + String.join("&", options);
    }

    static String option(String name, Object value) {
        return name + "=" + encoded(value.toString());
    }

    static String address(String host, int port) {
        return (host.contains(":") && !host.startsWith("[") ? "[" + host + "]" : host) + ":" + port;
    }

    static String encoded(String text) {
        StringBuilder encoded = new StringBuilder();
        for (byte each : text.getBytes(StandardCharsets.UTF_8)) {
            boolean isPlain = each > 0 && (Character.isLetterOrDigit(each) || "-._~".indexOf(each) >= 0);
            encoded.append(isPlain ? String.valueOf((char) each) : String.format("%%%02X", each));
        }
        return encoded.toString();
    }
}
