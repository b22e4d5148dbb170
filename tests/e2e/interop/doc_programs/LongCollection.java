import dev.fencelock.Fencelock;
import dev.fencelock.LockOptions;
import dev.fencelock.NamedLock;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** Holds a lock of fencelock and one of Redisson through a long garbage collection: REDIS-URL NAME. */
final class LongCollection {
    private static final Duration TTL = Duration.ofSeconds(1);
    private static final Duration MIN_PAUSE = Duration.ofSeconds(2);
    private static final List<Object> HEAP = new ArrayList<>();

    private LongCollection() {}

    public static void main(String[] arguments) throws InterruptedException {
        Config config = new Config().setLockWatchdogTimeout(TTL.toMillis());
        config.useSingleServer().setAddress(arguments[0]).setConnectionMinimumIdleSize(1);
        RedissonClient redisson = Redisson.create(config);
        RLock theirs = redisson.getLock(arguments[1]);
        try (Fencelock client = Fencelock.connect(arguments[0])) {
            NamedLock ours = client.lock(arguments[1], LockOptions.defaults().ttl(TTL));
            // The heap grows until the pause is long enough, however fast this machine is.
            boolean isLongEnough = false;
            while (!isLongEnough) {
                growHeap();
                theirs.lock();
                ours.lock();
                // Both watchdogs show that they renew their locks.
                Thread.sleep(TTL.toMillis() * 3 / 2);
                boolean wereHeld = theirs.isHeldByCurrentThread() && ours.isHeldByCurrentThread();
                long start = System.nanoTime();
                System.gc();
                isLongEnough = wereHeld && System.nanoTime() - start > MIN_PAUSE.toNanos();
                if (isLongEnough) {
                    System.out.println("fencelock kept its lock: " + ours.isHeldByCurrentThread());
                    System.out.println("Redisson kept its lock: " + theirs.isHeldByCurrentThread());
                }
                theirs.forceUnlock();
                ours.unlock(); // throws if Redis has given up the lock
            }
        } finally {
            redisson.shutdown();
        }
    }

    /** Adds a shuffled chain of small objects, which a full collection can only follow slowly. */
    private static void growHeap() {
        Object[][] nodes = new Object[4_000_000][];
        Arrays.setAll(nodes, index -> new Object[1]);
        Collections.shuffle(Arrays.asList(nodes));
        for (int index = 1; index < nodes.length; index++) {
            nodes[index - 1][0] = nodes[index];
        }
        HEAP.add(nodes[0]);
    }
}
