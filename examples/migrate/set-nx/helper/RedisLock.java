import dev.fencelock.Fencelock;
import dev.fencelock.LockOptions;
import dev.fencelock.RustLock;
import java.time.Duration;
import java.util.Optional;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.stereotype.Component;

/**
 * A helper that hands its lock to the caller. The lock belongs to no thread, so no thread can re-enter it,
 * and any thread can close it.
 *
 * <p>{@code tryAcquire()} with {@code limit(1)} is safe too, whereas {@code tryLock()} re-enters with any
 * limit.
 */
@Component
public class RedisLock {
    @Autowired
    Fencelock client;

    // Pass the old key without the prefix: "product/1", not "lock:product/1".
    public Optional<RustLock> tryLock(String name) {
        LockOptions options = LockOptions.defaults().maxHold(Duration.ofMinutes(5));
        return client.lock(name, options).tryAcquireAsync().join();
    }
}
