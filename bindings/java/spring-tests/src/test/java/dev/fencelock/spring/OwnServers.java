package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.Paths;
import java.security.KeyStore;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Base64;
import java.util.List;
import java.util.Objects;

/** Starts servers with settings that the shared ones lack, such as TLS and passwords. */
final class OwnServers implements AutoCloseable {
    static final String STORE_PASSWORD = "secret";

    private final Path folder;
    private final List<Process> processes = new ArrayList<>();

    OwnServers(Path folder) {
        this.folder = folder;
    }

    static int freePort() throws IOException {
        try (ServerSocket socket = new ServerSocket(0)) {
            return socket.getLocalPort();
        }
    }

    String file(String name) {
        return folder.resolve(name).toString();
    }

    /**
     * Creates a self-signed certificate for localhost. NAME.p12 and NAME.pem have it with its key, and
     * NAME.jks and NAME.crt have it alone. NAME.key has the key alone.
     */
    void createCertificate(String name) throws Exception {
        String keytool = Paths.get(System.getProperty("java.home"), "bin", "keytool").toString();
        String options =
                "-genkeypair -keyalg RSA -keysize 2048 -alias own -ext san=dns:localhost -storetype pkcs12 -J-XX:TieredStopAtLevel=1"
                        + " -dname O=" + name + " -keystore " + name + ".p12 -storepass " + STORE_PASSWORD;
        assertEquals(0, start(keytool, options).waitFor());

        KeyStore keys = KeyStore.getInstance("pkcs12");
        try (InputStream from = Files.newInputStream(folder.resolve(name + ".p12"))) {
            keys.load(from, STORE_PASSWORD.toCharArray());
        }
        String certificate = pem("CERTIFICATE", keys.getCertificate("own").getEncoded());
        String key = pem("PRIVATE KEY", keys.getKey("own", STORE_PASSWORD.toCharArray()).getEncoded());
        write(name + ".crt", certificate);
        write(name + ".key", key);
        write(name + ".pem", certificate + key);

        KeyStore trust = KeyStore.getInstance("jks");
        trust.load(null, null);
        trust.setCertificateEntry("own", keys.getCertificate("own"));
        try (OutputStream to = Files.newOutputStream(folder.resolve(name + ".jks"))) {
            trust.store(to, STORE_PASSWORD.toCharArray());
        }
    }

    private static String pem(String label, byte[] content) {
        String lines = Base64.getMimeEncoder().encodeToString(content);
        return "-----BEGIN " + label + "-----\n" + lines + "\n-----END " + label + "-----\n";
    }

    private void write(String name, String text) throws IOException {
        Files.write(folder.resolve(name), text.getBytes(StandardCharsets.UTF_8));
    }

    /** Starts Redis or a sentinel with these lines in its configuration, and returns its plain port. */
    int redis(String... lines) throws IOException {
        int port = freePort();
        String settings = String.join("\n", lines);
        write(port + ".conf", "bind 127.0.0.1\nport " + port + "\n" + settings + "\n");
        String mode = settings.contains("sentinel monitor") ? " --sentinel" : "";
        awaitPort(start(program("REDIS_SERVER"), port + ".conf" + mode), port);
        return port;
    }

    /** Starts MongoDB with these options, and returns its port. */
    int mongoDb(String options) throws IOException {
        int port = freePort();
        Files.createDirectory(folder.resolve("data" + port));
        String always = "--nounixsocket --dbpath data" + port + " --port " + port + " ";
        awaitPort(start(program("MONGOD"), always + options), port);
        return port;
    }

    private static String program(String name) {
        String variable = "FENCELOCK_TEST_" + name;
        return Objects.requireNonNull(System.getenv(variable), variable + " is not set");
    }

    private Process start(String program, String arguments) throws IOException {
        List<String> command = new ArrayList<>(Arrays.asList(arguments.split(" ")));
        command.add(0, program);
        ProcessBuilder builder = new ProcessBuilder(command).directory(folder.toFile()).redirectErrorStream(true);
        Process process = builder.redirectOutput(folder.resolve(processes.size() + ".log").toFile()).start();
        processes.add(process);
        return process;
    }

    private static void awaitPort(Process server, int port) {
        Race.await(
                "the port " + port,
                () -> {
                    assertTrue(server.isAlive(), "the server has ended");
                    return Race.errorOf(() -> new Socket("127.0.0.1", port).close()) == null;
                });
    }

    @Override
    public void close() {
        processes.forEach(Process::destroyForcibly);
        Race.await("the end of the servers", () -> processes.stream().noneMatch(Process::isAlive));
    }
}
