import dev.fencelock.Fencelock;
import dev.fencelock.LockOptions;
import dev.fencelock.NamedLock;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;

/** The Java process of the test with all languages. See test_one_lock.py. */
class Peer {
    public static void main(String[] arguments) throws Exception {
        String url = arguments[0];
        String name = arguments[1];
        int rounds = Integer.parseInt(arguments[2]);
        Path file = Path.of(arguments[3]);
        int limit = Integer.parseInt(arguments[4]);
        LockOptions defaults = LockOptions.defaults().ttl(Duration.ofMillis(Long.parseLong(arguments[5])));
        long work = Long.parseLong(arguments[6]);
        CompletableFuture<Void> done = new CompletableFuture<>();

        try (Fencelock client = Fencelock.connect(url)) {
            // The JVM ends with its last hook, so this one waits for the work.
            Runtime.getRuntime().addShutdownHook(new Thread(() -> {
                client.close();
                done.join();
            }));
            NamedLock lock = client.lock(name, limit == 0 ? defaults.shared() : defaults.limit(limit));
            System.out.println("ready");
            System.in.readAllBytes();
            for (int round = 0; round < rounds; round++) {
                lock.lock();
                try {
                    say(file, "java " + lock.token());
                    Thread.sleep(work);
                    say(file, client.isClosed() ? "java closed" : "java end");
                } finally {
                    lock.unlock();
                }
            }
        } finally {
            done.complete(null);
        }
    }

    private static void say(Path file, String line) throws Exception {
        Files.writeString(file, line + "\n", StandardOpenOption.APPEND);
    }
}
