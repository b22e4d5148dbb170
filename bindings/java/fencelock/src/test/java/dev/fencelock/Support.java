package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;
import static org.junit.jupiter.api.Assumptions.assumeTrue;

import java.io.BufferedReader;
import java.io.File;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;

/** Helpers for several tests. */
final class Support {
    /**
     * The time limit for things that should happen at once. It is long because test machines are
     * busy.
     */
    static final Duration HANG_TIMEOUT = Duration.ofSeconds(20);

    /** True if only the quick tier runs. Its tests must pass even if a process stalls for seconds. */
    static final boolean QUICK = !"all".equals(System.getenv("FENCELOCK_TEST_TIER"));

    /**
     * The delay that a busy machine may cause. A request to a silent server takes longer. The quick
     * tier only guards against hangs.
     */
    static final Duration MAX_LATENESS = QUICK ? HANG_TIMEOUT : Duration.ofMillis(1900);

    private Support() {}

    static List<String> backends() {
        return Stream.concat(Stream.of("memory"), shared().stream()).toList();
    }

    /** Returns the backends of a test that needs a prompt server. The quick tier uses no server. */
    static List<String> promptBackends() {
        return QUICK ? List.of("memory") : backends();
    }

    static List<String> databases() {
        return Stream.concat(databaseServers().stream(), Stream.of("sqlite", "h2"))
                .toList();
    }

    static List<String> databaseServers() {
        return QUICK ? List.of("postgresql") : List.of("postgresql", "mariadb", "mysql");
    }

    /** Returns the backends that several processes can share. */
    static List<String> shared() {
        return QUICK ? List.of("redis") : List.of("file", "redis", "mongodb", "zookeeper");
    }

    /** Returns the URL of a test server from the environment. */
    static String server(String backend) {
        return variable("FENCELOCK_TEST_" + backend.toUpperCase() + "_URL");
    }

    /** Returns a variable that the test kit sets. */
    static String variable(String name) {
        String value = System.getenv(name);
        assumeTrue(!"".equals(value), "make couldn't get the server of " + name);
        require(value != null, name + " is not set; run `make test-java`");
        return value;
    }

    /** Skips a test that lacks something. Under make, which provides everything, the test fails. */
    static void require(boolean isAvailable, String reason) {
        assumeTrue(isAvailable || System.getenv("FENCELOCK_TEST_TIER") != null, reason);
        assertTrue(isAvailable, reason);
    }

    static String withQuery(String url, String query) {
        return url + (url.contains("?") ? "&" : "?") + query;
    }

    /** Adds long timeouts in the quick tier, where a stalled server must not fail a request. */
    static String withLongTimeouts(String url) {
        return QUICK ? withQuery(url, "fl.connect_timeout_ms=60000&fl.request_timeout_ms=60000") : url;
    }

    /** Returns a URL with a new, empty namespace. */
    static String url(String backend, Path directory) {
        String id = UUID.randomUUID().toString();
        return switch (backend) {
            case "memory" -> "memory:" + id;
            case "file" -> "file://" + directory.resolve("locks-" + id);
            case "redis" -> withQuery(withLongTimeouts(server(backend)), "fl.prefix=" + settled("java-" + id + ":"));
            case "mongodb" -> withQuery(server(backend), "fl.collection=fencelock." + id);
            case "zookeeper" -> withQuery(server(backend), "fl.root=/java-" + id);
            default -> fail(backend);
        };
    }

    /** Gives a prefix the test kit's old start, so that no program warns about the grace period of a young Redis. */
    private static String settled(String prefix) {
        try {
            RedisServer.command(server("redis"), "COPY", "fencelock:~fl1:r", prefix + "~fl1:r");
            return prefix;
        } catch (IOException e) {
            return fail(e);
        }
    }

    /** Returns as soon as the condition is true. */
    static void awaitTrue(Callable<Boolean> condition) throws Exception {
        long end = System.nanoTime() + HANG_TIMEOUT.toNanos();
        while (!condition.call()) {
            assertTrue(System.nanoTime() < end, "the expected state never came");
            Thread.sleep(2);
        }
    }

    static void awaitQueued(Fencelock client, String name, int count) throws Exception {
        awaitTrue(() -> client.inspect(name).queue().size() == count);
    }

    static void awaitFree(Fencelock client, String name) throws Exception {
        awaitTrue(() -> {
            LockInfo info = client.inspect(name);
            return info.state() == LockInfo.State.FREE && info.queue().isEmpty();
        });
    }

    static Duration since(long start) {
        return Duration.ofNanos(System.nanoTime() - start);
    }

    /**
     * Sends a signal, and waits until a process has stopped. On a busy machine, a server could
     * otherwise still reply.
     */
    static void signal(Process process, String name) throws Exception {
        assertEquals(0, run("kill", "-" + name, Long.toString(process.pid())));
        while (name.equals("STOP") && !hasStopped(process.pid())) {
            Thread.onSpinWait();
        }
    }

    private static boolean hasStopped(long pid) throws IOException {
        try (Stream<Path> tasks = Files.list(Path.of("/proc/" + pid + "/task"))) {
            for (Path task : tasks.toList()) {
                String stat = Files.readString(task.resolve("stat"));
                if (stat.charAt(stat.lastIndexOf(')') + 2) != 'T') {
                    return false;
                }
            }
        }
        return true;
    }

    static void assertWithin(Duration limit, Duration found) {
        Duration most = limit.plus(MAX_LATENESS);
        assertTrue(found.compareTo(most) < 0, () -> found + " is more than " + limit);
    }

    @FunctionalInterface
    interface ThrowingRunnable {
        void run() throws Exception;
    }

    /** Runs threads to their end, and then throws the first error of any of them. */
    static final class Threads {
        private final List<Thread> threads = new ArrayList<>();
        private final List<Throwable> failed = Collections.synchronizedList(new ArrayList<>());

        Thread start(ThrowingRunnable work) {
            Thread thread = new Thread(() -> {
                try {
                    work.run();
                } catch (Throwable e) {
                    failed.add(e);
                }
            });
            threads.add(thread);
            thread.start();
            return thread;
        }

        void join(Duration limit) throws Exception {
            long end = System.nanoTime() + limit.toNanos();
            for (Thread thread : threads) {
                long left = TimeUnit.NANOSECONDS.toMillis(end - System.nanoTime());
                thread.join(Math.max(1, left));
                assertTrue(!thread.isAlive(), "a thread hangs");
            }
            if (!failed.isEmpty()) {
                throw new AssertionError(failed.size() + " threads failed", failed.get(0));
            }
        }
    }

    /**
     * A separate JVM that runs one of the {@link Programs}. Tests exchange lines of text with it.
     */
    static final class Program implements AutoCloseable {
        final Process process;
        private final BufferedReader output;

        Program(String... arguments) throws IOException {
            this(System.getProperty("java.class.path"), List.of(), "dev.fencelock.Programs", arguments);
        }

        Program(String classPath, List<String> options, String main, String... arguments) throws IOException {
            this(command(classPath, options, main, arguments));
        }

        Program(List<String> command) throws IOException {
            ProcessBuilder builder = new ProcessBuilder(command);
            builder.environment().remove("FENCELOCK_URL");
            process = builder.start();
            output = process.inputReader(StandardCharsets.UTF_8);
        }

        static List<String> command(String classPath, List<String> options, String main, String... arguments) {
            List<String> command = new ArrayList<>();
            command.add(java("java"));
            // The JVM starts faster with these options, and the tests start many.
            command.add("-XX:TieredStopAtLevel=1");
            command.add("-XX:+UseSerialGC");
            command.add("--enable-native-access=ALL-UNNAMED");
            command.addAll(options);
            command.addAll(List.of("-cp", classPath, main));
            command.addAll(List.of(arguments));
            return command;
        }

        String line() throws IOException {
            return output.readLine();
        }

        void writeLine(String line) throws IOException {
            process.getOutputStream().write((line + "\n").getBytes(StandardCharsets.UTF_8));
            process.getOutputStream().flush();
        }

        void signal(String name) throws Exception {
            Support.signal(process, name);
        }

        /** Waits for a silent exit with this code, and returns the rest of the output. */
        String end(int code) throws Exception {
            // JUnit's timeout can't end a read from a program that hangs.
            CompletableFuture.delayedExecutor(3, TimeUnit.MINUTES).execute(this::close);
            String rest = String.join("\n", output.lines().toList());
            String errors = String.join(
                    "\n",
                    new BufferedReader(new InputStreamReader(process.getErrorStream()))
                            .lines()
                            .toList());
            assertTrue(process.waitFor(HANG_TIMEOUT.toSeconds(), TimeUnit.SECONDS), "it hangs");
            assertEquals("", errors);
            assertEquals(code, process.exitValue());
            return rest;
        }

        @Override
        public void close() {
            process.destroyForcibly();
        }
    }

    static String java(String tool) {
        return System.getProperty("java.home") + File.separator + "bin" + File.separator + tool;
    }

    static int run(String... command) throws Exception {
        Process process = new ProcessBuilder(command).inheritIO().start();
        assertTrue(process.waitFor(60, TimeUnit.SECONDS), () -> String.join(" ", command));
        return process.exitValue();
    }
}
