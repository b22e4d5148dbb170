import dev.fencelock.Fencelock;
import dev.fencelock.LockOptions;
import java.time.Duration;
import java.util.concurrent.locks.Lock;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;

/**
 * Replaces {@code ZkLock} and the dependency {@code com.101tec:zkclient}. Both locks share one queue.
 *
 * <p>Unlike the old lock, this one ends after five minutes, so leave out {@code maxHold} if your work can
 * take longer. It is also reentrant. If a thread passes its lock to a worker, or keeps it and tries again,
 * declare the bean as a NamedLock, call {@code acquireAsync()} or {@code tryAcquireAsync()}, and close the
 * RustLock that you get.
 */
@Configuration
public class OrderLock {
    @Bean
    Lock lock(Fencelock client) {
        return client.lock("order-code", LockOptions.defaults().maxHold(Duration.ofMinutes(5)));
    }
}
