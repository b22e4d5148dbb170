package dev.fencelock.spring;

import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;

import java.io.BufferedReader;
import java.io.File;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;

/** A program in a JVM of its own. */
final class Jvm implements AutoCloseable {
    final Process process;

    private final BufferedReader output;

    /** Starts a program. The arguments are the JVM's options, the main class, and its arguments. */
    Jvm(List<String> classPath, String... arguments) throws IOException {
        String java = Path.of(System.getProperty("java.home"), "bin", "java").toString();
        List<String> command = new ArrayList<>(List.of(java, "--enable-native-access=ALL-UNNAMED"));
        command.addAll(List.of("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"));
        command.addAll(List.of("-cp", String.join(File.pathSeparator, classPath)));
        command.addAll(Arrays.asList(arguments));
        process = new ProcessBuilder(command).redirectErrorStream(true).start();
        output = process.inputReader(StandardCharsets.UTF_8);
    }

    /** Returns the class path of the tests. */
    static List<String> classPath() {
        return new ArrayList<>(
                Arrays.asList(System.getProperty("java.class.path").split(File.pathSeparator)));
    }

    /** Reads the output up to a line that contains the text, and returns that line. */
    String awaitLine(String text) throws IOException {
        StringBuilder skipped = new StringBuilder();
        for (String line = output.readLine(); line != null; line = output.readLine()) {
            if (line.contains(text)) {
                return line;
            }
            skipped.append(line).append('\n');
        }
        return fail("the program didn't print \"" + text + "\":\n" + skipped);
    }

    /** Sends SIGTERM. Unlike {@link Process#destroy}, this leaves the pipes open. */
    void terminate() {
        assertTrue(process.toHandle().destroy());
    }

    @Override
    public void close() {
        process.destroyForcibly();
    }
}
