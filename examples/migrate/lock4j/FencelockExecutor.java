import com.baomidou.lock.executor.LockExecutor;
import com.baomidou.lock.spring.boot.autoconfigure.Lock4jProperties;
import dev.fencelock.Fencelock;
import dev.fencelock.LockLostException;
import dev.fencelock.LockOptions;
import dev.fencelock.RustLock;
import java.time.Duration;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.core.annotation.Order;
import org.springframework.stereotype.Component;

/**
 * An executor for lock4j that shares its keys with {@code RedisTemplateLockExecutor}. It is tested with
 * lock4j 2.2.7. Each key keeps lock4j's expiry, which must be 100 ms to 24 h.
 *
 * <p>Remove {@code lock4j.primary-executor}, and any {@code executor} attribute that names the old
 * executor.
 */
@Component
@Order(0) // lock4j uses the first executor
public class FencelockExecutor implements LockExecutor<RustLock> {
    @Autowired
    Fencelock client;

    @Autowired
    Lock4jProperties properties;

    public boolean renewal() {
        return true; // return false before lock4j 2.2.5
    }

    public RustLock acquire(String key, String value, long expire, long timeout) {
        long expiry = expire > 0 ? expire : properties.getExpire();
        LockOptions options = LockOptions.defaults()
                .ttl(Duration.ofMillis(expiry))
                .renew(expire == -1)
                .group("lock4j"); // or each key would get its own metrics
        // As before, the lock belongs to no thread, and lock4j retries until its timeout or an interrupt.
        return client.lock(key, options).tryAcquireAsync().join().orElse(null);
    }

    public boolean releaseLock(String key, String value, RustLock held) {
        try {
            held.close();
            return true;
        } catch (LockLostException lost) {
            return false; // lock4j logs an error
        }
    }
}
