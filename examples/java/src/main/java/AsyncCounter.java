import dev.fencelock.Fencelock;
import dev.fencelock.NamedLock;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;

/** Works like Counter, but with futures, so that the wait for the lock blocks no thread. */
public class AsyncCounter {
    private static final Path COUNTER = Path.of("counter.txt");

    public static void main(String[] arguments) {
        try (Fencelock client = Fencelock.connect()) {
            int share = count(client.lock("counter"), 0).join();
            System.out.println("Java with futures counted " + share);
        }
    }

    private static CompletableFuture<Integer> count(NamedLock lock, int share) {
        return lock.withLockAsync(
                        Duration.ofSeconds(60), held -> CompletableFuture.supplyAsync(AsyncCounter::increment))
                .thenComposeAsync(more -> more ? count(lock, share + 1) : CompletableFuture.completedFuture(share));
    }

    /** Returns false once the count is complete. */
    private static boolean increment() {
        try {
            int count = Files.exists(COUNTER) ? Integer.parseInt(Files.readString(COUNTER)) : 0;
            if (count < 1000) {
                Files.writeString(COUNTER, String.valueOf(count + 1));
            }
            return count < 1000;
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }
}
