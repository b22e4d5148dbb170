package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.File;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.logging.LogRecord;
import java.util.logging.StreamHandler;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/**
 * Tests a JVM that can start no thread, or open no file, for a while. Root ignores the limit on
 * threads, so these tests give each thread a large stack, and limit the address space instead.
 */
@Tag("slow")
class ShortageTest {
    private static final long STACK_BYTES = 512 << 20;

    /** Plays the case that its argument names, and prints the limits that the test must set. */
    static final class Main {
        private static final InheritableThreadLocal<String> LOGIN = new InheritableThreadLocal<>();

        private static Fencelock client;
        private static Fencelock other;

        public static void main(String[] arguments) throws Exception {
            switch (arguments[0]) {
                case "threads-at-first-connect" -> connectDuringAndAfter("threads");
                case "descriptors-at-first-connect" -> connectDuringAndAfter("descriptors");
                case "callback-needs-a-result" -> callbackNeedsAResult();
                case "callbacks-need-each-other" -> callbacksNeedEachOther();
                case "broken-logger" -> callbackAfterABrokenLogger();
                default -> throw new IllegalArgumentException(arguments[0]);
            }
            System.out.println("ok");
        }

        private static void lack(String resource) throws IOException {
            System.out.println(resource);
            System.in.read();
        }

        private static void connect() {
            LOGIN.set("the first caller");
            client = Fencelock.connect("memory:shortage");
            other = Fencelock.connect("memory:shortage");
        }

        /** Returns the future of a callback that runs on a thread of the library. */
        private static CompletableFuture<Void> inCallback(String name, Support.ThrowingRunnable work) {
            try (RustLock taken = other.acquire(name)) {
                return client.lock(name).acquireAsync().thenAccept(held -> {
                    try (held) {
                        assertEquals(null, LOGIN.get());
                        work.run();
                    } catch (Exception e) {
                        throw new AssertionError(e);
                    }
                });
            }
        }

        /** Polls, because a thread that waits for a future may run its callbacks. */
        private static void await(CompletableFuture<?> future) throws Exception {
            Support.awaitTrue(future::isDone);
            future.get();
        }

        private static void connectDuringAndAfter(String resource) throws Exception {
            // A jar stays open, but these classes are in a folder. A running service has also used files.
            File folder =
                    new File(Fencelock.class.getResource("Fencelock.class").toURI()).getParentFile();
            for (String file : folder.list((parent, name) -> name.endsWith(".class"))) {
                Class.forName("dev.fencelock." + file.replace(".class", ""), false, Main.class.getClassLoader());
            }
            java.util.logging.Logger.getGlobal().getParent().getHandlers();
            Files.delete(Files.writeString(Files.createTempFile("fencelock-", ""), "x"));
            lack(resource);
            try {
                connect();
                System.out.println("there was no shortage");
            } catch (OutOfMemoryError | UnsatisfiedLinkError expected) {
                lack("nothing");
            }
            connect();
            await(inCallback("a", () -> {}));
        }

        private static void callbackNeedsAResult() throws Exception {
            connect();
            lack("threads");
            try (RustLock taken = other.acquire("taken")) {
                for (int i = 0; i < 3; i++) {
                    await(inCallback("a", () -> client.lock("taken").tryLock(20, TimeUnit.MILLISECONDS)));
                }
            }
        }

        private static void callbacksNeedEachOther() throws Exception {
            connect();
            CountDownLatch together = new CountDownLatch(3);
            Support.ThrowingRunnable meet = () -> {
                together.countDown();
                together.await();
            };
            lack("threads");
            var all = CompletableFuture.allOf(inCallback("a", meet), inCallback("b", meet), inCallback("c", meet));
            Support.awaitTrue(() -> together.getCount() == 2);
            lack("nothing");
            await(all);
        }

        private static void callbackAfterABrokenLogger() throws Exception {
            connect();
            CompletableFuture<Throwable> reported = new CompletableFuture<>();
            Thread.setDefaultUncaughtExceptionHandler((thread, error) -> reported.complete(error));
            Native.LOG.setUseParentHandlers(false);
            Native.LOG.addHandler(new StreamHandler() {
                @Override
                public void publish(LogRecord record) {
                    throw new IllegalStateException("the log is broken");
                }
            });
            Fencelock closing = Fencelock.connect("memory:shortage");
            lack("threads");
            try (RustLock held = closing.acquire("warning")) {
                closing.close();
            }
            await(reported);
            await(inCallback("a", () -> {}));
        }
    }

    @ParameterizedTest
    @ValueSource(
            strings = {
                "threads-at-first-connect",
                "descriptors-at-first-connect",
                "callback-needs-a-result",
                "callbacks-need-each-other",
                "broken-logger"
            })
    void g4AShortageBreaksNothingForGood(String name) throws Exception {
        // The JVM would print a warning for each thread that it can't start.
        List<String> options = List.of("-Xss" + STACK_BYTES, "-Xmx64m", "-Xlog:disable");
        String classPath = System.getProperty("java.class.path");
        try (Support.Program jvm = new Support.Program(classPath, options, Main.class.getName(), name)) {
            String line = jvm.line();
            for (; line != null && !line.equals("ok"); line = jvm.line()) {
                limit(jvm.process.pid(), line);
                jvm.writeLine("");
            }
            jvm.end(0);
            assertEquals("ok", line);
        }
    }

    private static void limit(long pid, String resource) throws Exception {
        String status = Files.readString(Path.of("/proc/" + pid + "/status"));
        long size = 1024 * Long.parseLong(status.replaceAll("(?s).*VmSize:\\s*(\\d+).*", "$1"));
        String limits = switch (resource) {
            case "threads" -> "--as=" + (size + STACK_BYTES * 3 / 4) + ":";
            case "descriptors" -> "--nofile=3:";
            case "nothing" -> "--as=unlimited: --nofile=1000:";
            default -> throw new AssertionError(resource);
        };
        assertEquals(0, Support.run(("prlimit --pid " + pid + " " + limits).split(" ")));
    }
}
