import com.hazelcast.config.Config;
import com.hazelcast.core.Hazelcast;
import com.hazelcast.core.HazelcastInstance;
import dev.fencelock.ClientOptions;
import dev.fencelock.ConflictException;
import dev.fencelock.Fencelock;
import dev.fencelock.NamedLock;
import dev.fencelock.RustLock;
import java.util.UUID;
import java.util.concurrent.locks.Lock;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.client.RedisException;

/** Replaces the locks of Redisson and Hazelcast in two releases, as the pages say: REDIS-URL. */
final class RedissonAndHazelcastPages {
    private static volatile long lastToken;

    private RedissonAndHazelcastPages() {}

    public static void main(String[] arguments) throws Exception {
        String url = arguments[0];
        org.redisson.config.Config single = new org.redisson.config.Config();
        single.useSingleServer().setAddress(url);
        RedissonClient redisson = Redisson.create(single);
        HazelcastInstance hazelcast = Hazelcast.newHazelcastInstance(alone());
        try (Fencelock client = Fencelock.connect(url)) {
            var theirs = redisson.getFencedLock("redisson-" + UUID.randomUUID());
            replace("Redisson", theirs, client);
            System.out.println("its tokens are lower: " + (theirs.lockAndGetToken() < lastToken));
            var fenced = hazelcast.getCPSubsystem().getLock("product/123");
            replace("Hazelcast", fenced, client);
            System.out.println("its tokens are lower: " + (fenced.lockAndGetFence() < lastToken));
        }
        onOneKey(redisson.getLock("one-key-" + UUID.randomUUID()), url);
        System.exit(0); // both clients keep threads
    }

    private static void replace(String name, Lock old, Fencelock client) throws Exception {
        NamedLock lock = client.lock(name + UUID.randomUUID());
        Runnable release0 = () -> {
            old.lock();
            try {
                Counting.increment();
            } finally {
                old.unlock();
            }
        };
        Runnable release1 = () -> page.Release1.locked(old, lock, RedissonAndHazelcastPages::increment);
        Runnable release2 = () -> {
            try (RustLock held = lock.acquire()) {
                increment(held.token());
            }
        };
        System.out.println(name + ", 0 next to 1 loses " + Counting.lost(release0, release1));
        System.out.println(name + ", 1 next to 2 loses " + Counting.lost(release1, release2));
        boolean overlap = Counting.lost(release0, release2) > 0;
        System.out.println(name + ", 0 next to 2 loses some: " + overlap);
    }

    private static void increment(long token) {
        Counting.increment();
        lastToken = token;
    }

    private static void onOneKey(Lock theirs, String url) {
        ClientOptions wholeName = ClientOptions.defaults().prefix("");
        String name = ((org.redisson.api.RLock) theirs).getName();
        try (Fencelock client = Fencelock.connect(url, wholeName)) {
            theirs.lock();
            try {
                client.lock(name).tryLock();
            } catch (ConflictException e) {
                System.out.println("on one key: " + e.code());
            }
            theirs.unlock();
            try (RustLock held = client.acquire(name)) {
                theirs.tryLock();
            } catch (RedisException e) {
                System.out.println("on one key: " + e.getMessage().substring(0, 9));
            }
        }
    }

    private static Config alone() {
        Config config = new Config();
        config.setProperty("hazelcast.phone.home.enabled", "false");
        config.getNetworkConfig().getJoin().getAutoDetectionConfig().setEnabled(false);
        config.getNetworkConfig().getJoin().getMulticastConfig().setEnabled(false);
        return config;
    }
}
