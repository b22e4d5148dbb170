import dev.fencelock.Fencelock;
import dev.fencelock.NamedLock;
import dev.fencelock.RustLock;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;

/**
 * Counts to 1,000 in a file, together with all other programs that take the same lock. FENCELOCK_URL says where the
 * lock is kept.
 */
public class Counter {
    private static final Path COUNTER = Path.of("counter.txt");

    public static void main(String[] arguments) throws Exception {
        int share = 0;
        try (Fencelock client = Fencelock.connect()) {
            NamedLock lock = client.lock("counter");
            while (true) {
                try (RustLock _ = lock.acquire(Duration.ofSeconds(60))) { // renewed until the block ends
                    int count = Files.exists(COUNTER) ? Integer.parseInt(Files.readString(COUNTER)) : 0;
                    if (count >= 1000) {
                        break;
                    }
                    Thread.sleep(1); // your work
                    Files.writeString(COUNTER, String.valueOf(count + 1));
                    share++;
                }
            }
        }
        System.out.println("Java counted " + share);
    }
}
