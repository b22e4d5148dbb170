package dev.fencelock.spring;

import static dev.fencelock.spring.UnusableSetting.rejectIf;

import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.PrivateKey;
import java.security.cert.CertificateEncodingException;
import java.security.cert.X509Certificate;
import java.util.Arrays;
import java.util.Base64;
import java.util.HashSet;
import java.util.Set;
import javax.net.ssl.KeyManager;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLParameters;
import javax.net.ssl.TrustManagerFactory;
import javax.net.ssl.X509KeyManager;
import javax.net.ssl.X509TrustManager;

/** The authorities that a client of the application trusts, and its own certificate, in PEM form. */
final class Certificates {
    private static final String[] KEY_TYPES = {"RSA", "RSASSA-PSS", "EC", "EdDSA"};

    final String authorities;

    /** The certificate chain and the private key, or null. */
    final String identity;

    private Certificates(String authorities, String identity) {
        this.authorities = authorities;
        this.identity = identity;
    }

    /** Returns what the JVM's default {@code SSLContext} uses. */
    static Certificates ofJvm() {
        rejectIf(System.getProperty("javax.net.ssl.keyStore") != null, "the key in javax.net.ssl.keyStore");
        return new Certificates(authorities(null), null);
    }

    /** Reads an {@code SslBundle} of Spring Boot 3.1 or later. */
    static Certificates ofBundle(Object bundle) {
        checkOptions(
                Reflection.get(bundle, "getOptions", "getCiphers"),
                (String[]) Reflection.get(bundle, "getOptions", "getEnabledProtocols"));
        return new Certificates(
                authorities((TrustManagerFactory) Reflection.get(bundle, "getManagers", "getTrustManagerFactory")),
                identity((KeyManagerFactory) Reflection.get(bundle, "getManagers", "getKeyManagerFactory")));
    }

    /** Reads Lettuce's {@code SslOptions}, through the builder of Netty that they fill. */
    static Certificates ofLettuce(Object options) {
        if (options == null) {
            return new Certificates(authorities(null), null);
        }
        checkOptions((SSLParameters) Reflection.get(options, "createSSLParameters"));
        Object netty = Reflection.get(options, "createSslContextBuilder");
        checkOptions(Reflection.field(netty, "ciphers"), (String[]) Reflection.field(netty, "protocols"));

        X509Certificate[] trusted = (X509Certificate[]) Reflection.field(netty, "trustCertCollection");
        TrustManagerFactory trust = (TrustManagerFactory) Reflection.field(netty, "trustManagerFactory");
        X509Certificate[] chain = (X509Certificate[]) Reflection.field(netty, "keyCertChain");
        KeyManagerFactory keys = (KeyManagerFactory) Reflection.field(netty, "keyManagerFactory");
        return new Certificates(
                trusted == null ? authorities(trust) : pem(trusted),
                chain == null ? identity(keys) : identity(chain, (PrivateKey) Reflection.field(netty, "key")));
    }

    static void checkOptions(SSLParameters parameters) {
        checkOptions(parameters.getCipherSuites(), parameters.getProtocols());
    }

    /** Rejects limits that the core can't keep. It offers TLS 1.2 and 1.3, with its own ciphers. */
    private static void checkOptions(Object ciphers, String[] protocols) {
        rejectIf(ciphers != null, "a list of TLS ciphers");
        rejectIf(
                protocols != null && !Arrays.asList(protocols).contains("TLSv1.2"),
                "a list of TLS protocols without TLSv1.2");
    }

    /** Returns the authorities of the factory, or those of the JVM for null. */
    private static String authorities(TrustManagerFactory factory) {
        Object manager = (factory == null ? trustOfJvm() : factory).getTrustManagers()[0];
        // Another class may check more than the authority, or nothing at all.
        rejectIf(!manager.getClass().getName().startsWith("sun.security."), "a custom TrustManager");
        return pem(((X509TrustManager) manager).getAcceptedIssuers());
    }

    private static TrustManagerFactory trustOfJvm() {
        try {
            TrustManagerFactory factory = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
            factory.init((KeyStore) null);
            return factory;
        } catch (GeneralSecurityException error) {
            throw new UnusableSetting("a trust store that can't be read (" + error + ")");
        }
    }

    private static String identity(KeyManagerFactory factory) {
        if (factory == null) {
            return null;
        }
        Set<String> identities = new HashSet<>();
        for (KeyManager manager : factory.getKeyManagers()) {
            X509KeyManager keys = (X509KeyManager) manager;
            for (String type : KEY_TYPES) {
                String[] aliases = keys.getClientAliases(type, null);
                for (String alias : aliases == null ? new String[0] : aliases) {
                    identities.add(identity(keys.getCertificateChain(alias), keys.getPrivateKey(alias)));
                }
            }
        }
        rejectIf(identities.size() > 1, "a key store with several keys");
        return identities.isEmpty() ? null : identities.iterator().next();
    }

    private static String identity(X509Certificate[] chain, PrivateKey key) {
        rejectIf(!"PKCS#8".equals(key.getFormat()), "a private key that can't be exported");
        return pem(chain) + pem("PRIVATE KEY", key.getEncoded());
    }

    private static String pem(X509Certificate[] certificates) {
        StringBuilder text = new StringBuilder();
        for (X509Certificate certificate : certificates) {
            try {
                text.append(pem("CERTIFICATE", certificate.getEncoded()));
            } catch (CertificateEncodingException error) {
                throw new UnusableSetting("a certificate that can't be exported (" + error + ")");
            }
        }
        return text.toString();
    }

    private static String pem(String label, byte[] content) {
        String lines = Base64.getMimeEncoder(64, new byte[] {'\n'}).encodeToString(content);
        return "-----BEGIN " + label + "-----\n" + lines + "\n-----END " + label + "-----\n";
    }
}
