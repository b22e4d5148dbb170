package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.stream.Stream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.Arguments;
import org.junit.jupiter.params.provider.MethodSource;

/**
 * Tests the exit of a JVM with work in progress. The exit is fast and silent, has code 0 and
 * releases all leases.
 */
@Tag("slow")
class ExitTest {
    @TempDir
    static Path directory;

    static Stream<Arguments> programs() {
        Stream<Arguments> all = Stream.of("held", "future", "forgotten", "renewals", "waits", "working", "lost", "exit")
                .map(program -> Arguments.of(program, "redis"));
        Stream<Arguments> elsewhere =
                Stream.of("file", "mongodb", "zookeeper").map(backend -> Arguments.of("waits", backend));
        return Stream.concat(all, elsewhere);
    }

    @ParameterizedTest
    @MethodSource("programs")
    void g7TheJvmExitsByItselfAndReleases(String program, String backend) throws Exception {
        String url = Support.url(backend, directory);
        try (Fencelock client = Fencelock.connect(url);
                Support.Program jvm = new Support.Program(program, url, "a")) {
            if (program.equals("forgotten")) {
                // The program prints a warning, unless the JVM exits first.
                jvm.process.getErrorStream().readAllBytes();
            }
            String output = jvm.end(0);
            long ended = System.currentTimeMillis();
            long took = ended - Long.parseLong(output.substring(output.lastIndexOf('\n') + 1));
            // This includes the time that the JVM itself needs.
            assertTrue(took < 1500, took + " ms");
            Support.awaitFree(client, "a");
            Support.awaitTrue(() -> client.list().isEmpty());
        }
    }

    @Test
    void g7AShutdownHookCanStillUnlock() throws Exception {
        String url = Support.url("redis", directory);
        try (Support.Program jvm = new Support.Program("hook", url, "a")) {
            assertTrue(jvm.end(0).endsWith("unlocked"));
        }
    }

    @Test
    void aWarningDuringTheShutdownGoesToStandardError() throws Exception {
        try (Support.Program jvm = new Support.Program("warning-in-hook", "memory:", "a")) {
            String errors = new String(jvm.process.getErrorStream().readAllBytes());
            assertTrue(errors.contains("a late warning"), errors);
        }
    }

    @Test
    void g7TheExitLogsAnOutageOfTheLastBlock() throws Exception {
        try (RedisServer server = new RedisServer();
                Support.Program jvm = new Support.Program("block", server.url, "a")) {
            assertEquals("held", jvm.line());
            server.freeze();
            jvm.writeLine("");
            String errors = new String(jvm.process.getErrorStream().readAllBytes());
            assertTrue(errors.contains("the release continues in the background"), errors);
        }
    }

    @Test
    void g7ASignalReleases() throws Exception {
        String url = Support.url("redis", directory);
        try (Fencelock client = Fencelock.connect(url);
                Support.Program jvm = new Support.Program("sleeping", url, "a")) {
            assertEquals("held", jvm.line());
            jvm.signal("TERM");
            jvm.end(128 + 15);
            Support.awaitFree(client, "a");
        }
    }

    @Test
    void runningOutOfMemoryLosesNoResultAndNoLock() throws Exception {
        assertWorksWithASmallHeap("out-of-memory");
    }

    @Test
    void g7TheFirstUnlockNeedsNoMemory() throws Exception {
        assertWorksWithASmallHeap("out-of-memory-at-first-use");
    }

    private void assertWorksWithASmallHeap(String name) throws Exception {
        String classPath = System.getProperty("java.class.path");
        String[] program = {name, Support.url("redis", directory), "a"};
        List<String> small = List.of("-Xmx16m", "-XX:-UseTLAB");
        try (Support.Program jvm = new Support.Program(classPath, small, "dev.fencelock.Programs", program)) {
            // `end` comes first, because it shows the errors of the program.
            assertEquals("recovered", jvm.end(0).split("\n")[0]);
        }
    }

    @Test
    void theJvmExitsWhileConnectingToASilentServer() throws Exception {
        try (ServerSocket silent = new ServerSocket(0, 1, InetAddress.getLoopbackAddress())) {
            // Neither an interrupt nor JUnit's timeout can end an accept.
            silent.setSoTimeout((int) Support.HANG_TIMEOUT.toMillis());
            String url = "redis://127.0.0.1:" + silent.getLocalPort() + "/";
            try (Support.Program jvm = new Support.Program("connecting", url, "a");
                    Socket connection = silent.accept()) {
                assertTrue(connection.isConnected());
                jvm.writeLine("now");
                long took = -Long.parseLong(jvm.end(0)) + System.currentTimeMillis();
                assertTrue(took < 1500, took + " ms");
            }
        }
    }

    @Test
    void g2APausedProcessSeesTheLossAtItsFirstCheck() throws Exception {
        String url = Support.url("redis", directory);
        try (Fencelock client = Fencelock.connect(url);
                Support.Program jvm = new Support.Program("stopped", url, "a")) {
            long token = Long.parseUnsignedLong(jvm.line());
            jvm.signal("STOP");
            long start = System.nanoTime();
            RustLock lease = client.lock("a").acquire(Support.HANG_TIMEOUT);
            // G4: ttl + 1 s.
            Support.assertWithin(Duration.ofMillis(1500), Support.since(start));
            assertTrue(Long.compareUnsigned(lease.token(), token) > 0);
            long left = 1250 - Support.since(start).toMillis();
            Thread.sleep(Math.max(0, left));
            jvm.signal("CONT");
            assertEquals("false true", jvm.line());
            assertTrue(lease.isHeld());
            lease.release();
        }
    }

    @Test
    void g4AKilledHolderBlocksForItsTtlAtMost() throws Exception {
        String url = Support.url("redis", directory);
        try (Fencelock client = Fencelock.connect(url);
                Support.Program jvm = new Support.Program("stopped", url, "a")) {
            jvm.line();
            jvm.signal("KILL");
            long start = System.nanoTime();
            client.lock("a").acquire(Support.HANG_TIMEOUT).release();
            Support.assertWithin(Duration.ofMillis(1500), Support.since(start));
        }
    }

    @Test
    void allThreadsOfTheLibraryAreDaemons() throws Exception {
        try (Fencelock client = Fencelock.connect("memory:")) {
            client.lock("a").acquire().lost().cancel(true);
            List<Thread> ours = Thread.getAllStackTraces().keySet().stream()
                    .filter(thread -> thread.getName().startsWith("fencelock"))
                    .toList();
            assertTrue(!ours.isEmpty());
            assertTrue(ours.stream().allMatch(Thread::isDaemon));
        }
    }
}
