package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** The exit only releases after the shutdown hooks, because threads may write until any other end. */
class ShutdownHooksTest {
    private static final int EXIT_CODE = 3;

    @TempDir
    Path directory;

    /** Takes the lock "a" at a URL, and ends as its second argument says. */
    static final class Main {
        private static RustLock held;

        public static void main(String[] arguments) {
            Runnable acquire = () -> held = Fencelock.connect(arguments[0])
                    .lock("a", LockOptions.defaults().ttl(Duration.ofHours(1)))
                    .acquire();
            Runtime runtime = Runtime.getRuntime();
            switch (arguments[1]) {
                case "out-of-memory" -> {
                    acquire.run();
                    System.out.println(new long[100_000_000].length);
                }
                case "out-of-memory-in-hook" -> {
                    acquire.run();
                    Thread main = Thread.currentThread();
                    runtime.addShutdownHook(new Thread(() -> {
                        renewAfterOtherHooks(main);
                        System.out.println(new long[100_000_000].length);
                    }));
                }
                case "halt" -> {
                    acquire.run();
                    runtime.halt(EXIT_CODE);
                }
                case "last-hook" -> {
                    acquire.run();
                    Thread main = Thread.currentThread();
                    runtime.addShutdownHook(new Thread(() -> renewAfterOtherHooks(main)));
                }
                case "first-use-in-hook" -> runtime.addShutdownHook(new Thread(acquire));
                default -> throw new IllegalArgumentException(arguments[1]);
            }
            System.exit(EXIT_CODE);
        }

        /** The exiting thread starts all hooks, and then waits for them. */
        private static void renewAfterOtherHooks(Thread exiting) {
            while (exiting.getState() != Thread.State.WAITING
                    || Thread.getAllStackTraces().keySet().stream()
                            .anyMatch(thread -> thread.getName().equals("fencelock-exit"))) {
                Thread.yield();
            }
            held.renew();
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"out-of-memory", "out-of-memory-in-hook", "halt"})
    void g13AnExitThatSkipsHooksReleasesNothing(String ending) throws Exception {
        String url = Support.url("redis", directory);
        try (Support.Program jvm = start(url, ending, "-Xmx64m", "-XX:+ExitOnOutOfMemoryError")) {
            jvm.end(EXIT_CODE);
        }
        assertLeaves(url, LockInfo.State.HELD);
    }

    @ParameterizedTest
    @ValueSource(strings = {"last-hook", "first-use-in-hook"})
    @Tag("slow")
    void g13TheExitReleasesAfterTheLastHook(String ending) throws Exception {
        String url = Support.url("redis", directory);
        try (Support.Program jvm = start(url, ending)) {
            jvm.end(EXIT_CODE);
        }
        assertLeaves(url, LockInfo.State.FREE);
    }

    private static Support.Program start(String url, String ending, String... options) throws Exception {
        String classPath = System.getProperty("java.class.path");
        return new Support.Program(classPath, List.of(options), Main.class.getName(), url, ending);
    }

    private static void assertLeaves(String url, LockInfo.State expected) {
        try (Fencelock client = Fencelock.connect(url)) {
            assertEquals(expected, client.inspect("a").state());
        }
    }
}
