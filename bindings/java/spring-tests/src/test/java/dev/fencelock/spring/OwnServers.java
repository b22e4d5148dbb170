package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;

/** Starts servers with settings that the shared ones lack, such as passwords. */
final class OwnServers implements AutoCloseable {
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

    private void write(String name, String text) throws IOException {
        Files.write(folder.resolve(name), text.getBytes(StandardCharsets.UTF_8));
    }

    /** Starts Redis or a sentinel with these lines in its configuration, and returns its port. */
    int redis(String... lines) throws IOException {
        int port = freePort();
        String settings = String.join("\n", lines);
        write(port + ".conf", "bind 127.0.0.1\nport " + port + "\n" + settings + "\n");
        String mode = settings.contains("sentinel monitor") ? " --sentinel" : "";
        awaitPort(start(Database.variable("FENCELOCK_TEST_REDIS_SERVER"), port + ".conf" + mode), port);
        return port;
    }

    private Process start(String program, String arguments) throws IOException {
        List<String> command = new ArrayList<>(Arrays.asList(arguments.split(" ")));
        command.add(0, program);
        ProcessBuilder builder =
                new ProcessBuilder(command).directory(folder.toFile()).redirectErrorStream(true);
        Process process = builder.redirectOutput(
                        folder.resolve(processes.size() + ".log").toFile())
                .start();
        processes.add(process);
        return process;
    }

    private static void awaitPort(Process server, int port) {
        Race.await("the port " + port, () -> {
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
