import dev.fencelock.Fencelock;
import dev.fencelock.LockLostException;
import dev.fencelock.LockOptions;
import dev.fencelock.NamedLock;
import dev.fencelock.RustLock;
import java.net.URI;
import java.time.Duration;
import java.time.Instant;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.function.Predicate;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.ExponentialBackoffRetry;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;
import page.Rows;
import redis.clients.jedis.Jedis;

/** Runs old calls next to their replacements from the page's tables: REDIS-URL ZOOKEEPER-HOSTS NAME. */
final class TableRows {
    /** With this ttl, the watchdog can't be the one that notices a loss. */
    private static final LockOptions LONG = LockOptions.defaults().ttl(Duration.ofHours(1));

    private TableRows() {}

    public static void main(String[] arguments) throws Exception {
        Config config = new Config();
        config.useSingleServer().setAddress(arguments[0]);
        RedissonClient redisson = Redisson.create(config);
        Fencelock client = Fencelock.connect(arguments[0]);
        Fencelock other = Fencelock.connect(arguments[0]);
        String name = arguments[2];

        RLock old = redisson.getLock(name + "-redisson");
        old.lock();
        old.forceUnlock();
        System.out.println("Redisson sees a loss: " + !old.isHeldByCurrentThread());
        System.out.println("its row: " + seesALoss(client.lock(name + "-1", LONG), other, Rows::redissonCheck));
        System.out.println(
                "Hazelcast's row: " + seesALoss(client.lock(name + "-2", LONG), other, Rows::hazelcastCheck));

        System.out.println("ShedLock sees a loss: " + shedLockSeesALoss(arguments[0], name));
        System.out.println("its row: " + seesALoss(client.lock(name + "-3", LONG), other, TableRows::extend));
        NamedLock extended = client.lock(name + "-extended");
        extended.lock();
        extend(extended);
        Duration left = other.inspect(extended.name()).ttlLeft();
        System.out.println("its row extends as far: " + (left.toHours() >= 2));

        old.lock();
        CompletableFuture.runAsync(old::forceUnlock).join();
        System.out.println("Redisson locks again after a worker's release: " + (old.tryLock() && old.isLocked()));
        NamedLock lock = client.lock(name + "-4", LONG);
        RustLock held = Rows.lockForAWorker(lock).join();
        CompletableFuture.runAsync(held::close).join();
        System.out.println(
                "its row: " + (lock.tryLock() && other.lock(lock.name()).isLocked()));

        compareWithCurator(arguments[1], name);
        System.exit(0); // the old clients keep threads
    }

    private static boolean seesALoss(NamedLock lock, Fencelock other, Predicate<NamedLock> isHeld) {
        lock.lock();
        boolean before = isHeld.test(lock);
        other.forceRelease(lock.name());
        other.lock(lock.name()).lock();
        return before && !isHeld.test(lock);
    }

    private static boolean extend(NamedLock lock) {
        try {
            Rows.shedLockExtend(lock, Duration.ofHours(3));
            return true;
        } catch (LockLostException lost) {
            return false;
        }
    }

    private static boolean shedLockSeesALoss(String url, String name) {
        Duration atMost = Duration.ofMinutes(5);
        try (Jedis redis = new Jedis(URI.create(url))) {
            SimpleLock old = ShedLockPage.redisProvider(url)
                    .lock(new LockConfiguration(Instant.now(), name, atMost, Duration.ZERO))
                    .orElseThrow();
            redis.del("job-lock:default:" + name);
            return old.extend(atMost, Duration.ZERO).isEmpty();
        }
    }

    private static void compareWithCurator(String hosts, String name) throws Exception {
        CuratorFramework curator = CuratorFrameworkFactory.newClient(hosts, new ExponentialBackoffRetry(100, 3));
        curator.start();
        InterProcessMutex old = new InterProcessMutex(curator, "/" + name + "/job");
        old.acquire();
        String url = "zookeeper://" + hosts + "/?fl.node_layout=curator&fl.root=/" + name;
        NamedLock lock = Fencelock.connect(url).lock("job");
        System.out.println("Curator stops waiting at a shutdown: "
                + stops(() -> {
                    old.acquire();
                    return null;
                }));
        System.out.println("its row: "
                + stops(() -> {
                    Rows.curatorAcquire(lock);
                    return null;
                }));
    }

    /** Returns true if {@code shutdownNow} ends a worker that waits for a taken lock. */
    private static boolean stops(Callable<Void> wait) throws InterruptedException {
        ExecutorService pool = Executors.newSingleThreadExecutor();
        CountDownLatch started = new CountDownLatch(1);
        pool.submit(() -> {
            started.countDown();
            return wait.call();
        });
        started.await();
        pool.shutdownNow();
        return pool.awaitTermination(30, TimeUnit.SECONDS);
    }
}
