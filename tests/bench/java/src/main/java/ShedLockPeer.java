import java.net.URI;
import java.time.Duration;
import java.time.Instant;
import java.util.concurrent.atomic.AtomicInteger;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.provider.redis.jedis4.JedisLockProvider;
import redis.clients.jedis.JedisPool;

/** ShedLock on Redis, whose one feature runs a job once for each tick. */
final class ShedLockPeer {
    private ShedLockPeer() {}

    static Driver.Library connect(String url) {
        LockProvider locks = new JedisLockProvider(new JedisPool(URI.create(url)));
        Duration atLeast = Duration.ofMillis(Driver.TTL_MS);
        AtomicInteger ticks = new AtomicInteger();
        return (feature, names) -> () -> {
            String name = names.get(0) + "-" + ticks.incrementAndGet();
            locks.lock(new LockConfiguration(Instant.now(), name, atLeast.multipliedBy(2), atLeast))
                    .orElseThrow()
                    .unlock();
        };
    }
}
