import dev.fencelock.Fencelock;
import dev.fencelock.NamedLock;
import dev.fencelock.RustLock;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.Paths;
import java.time.Duration;

/**
 * Counts to 1,000 in a file, together with all other programs that take the same lock. FENCELOCK_URL says where the
 * lock is kept.
 */
public class Counter {
    private static final Path COUNTER = Paths.get("counter.txt");

    public static void main(String[] arguments) throws Exception {
        int share = 0;
        try (Fencelock client = Fencelock.connect()) {
            NamedLock lock = client.lock("counter");
            while (true) {
                try (RustLock l = lock.acquire(Duration.ofSeconds(60))) { // renewed until the block ends
                    int count = Files.exists(COUNTER) ? Integer.parseInt(new String(Files.readAllBytes(COUNTER))) : 0;
                    if (count >= 1000) {
                        break;
                    }
                    Thread.sleep(1); // your work
                    Files.write(COUNTER, String.valueOf(count + 1).getBytes());
                    share++;
                }
            }
        }
        System.out.println("Java counted " + share);
    }
}
