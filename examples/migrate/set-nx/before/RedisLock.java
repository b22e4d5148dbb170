import java.time.Duration;
import java.util.Collections;
import java.util.UUID;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.data.redis.core.script.RedisScript;
import org.springframework.stereotype.Component;

/** A hand-written lock, which sets its key for 30 s and renews it on a thread. */
@Component
public class RedisLock implements AutoCloseable {
    private static final Duration EXPIRY = Duration.ofSeconds(30);
    private static final String IF_OWNER = "if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end ";
    private static final String RENEW = "return redis.call('PEXPIRE', KEYS[1], " + EXPIRY.toMillis() + ")";
    private static final String RELEASE = "return redis.call('DEL', KEYS[1])";

    @Autowired
    StringRedisTemplate redis;

    private final ScheduledExecutorService renewals = Executors.newSingleThreadScheduledExecutor();

    public boolean tryLocked(String key, Supplier<Boolean> work) {
        String owner = UUID.randomUUID().toString();
        if (!redis.opsForValue().setIfAbsent(key, owner, EXPIRY)) {
            return false;
        }
        Future<?> renewal = renewals.scheduleAtFixedRate(() -> run(RENEW, key, owner), 10, 10, TimeUnit.SECONDS);
        try {
            return work.get();
        } finally {
            renewal.cancel(false);
            run(RELEASE, key, owner);
        }
    }

    private void run(String script, String key, String owner) {
        redis.execute(RedisScript.of(IF_OWNER + script, Long.class), Collections.singletonList(key), owner);
    }

    public void close() {
        renewals.shutdown();
    }
}
