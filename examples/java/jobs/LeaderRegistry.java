import dev.fencelock.Fencelock;
import dev.fencelock.LockOptions;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.integration.support.locks.LockRegistry;

/**
 * Defines the registry for Spring Integration's {@code LockRegistryLeaderInitiator}.
 *
 * <p>Give each service its own prefix, because the default role is {@code leader} everywhere, so only
 * one service would get a leader. If you replace a {@code RedisLockRegistry}, use its
 * {@code registryKey} and a colon, or an old instance leads alongside a new one. For example, set
 * {@code fencelock.prefix=billing:} for {@code billing}. If you have other locks, don't change that
 * property, which would move them too, but connect a second client with the new prefix inside this bean.
 *
 * <p>Other libraries may adopt this bean too. Kinesis's binder then moves its shard locks to fencelock,
 * and handles records twice during your rollout.
 *
 * <p>At a shutdown, the initiator releases the lock before it calls {@code onRevoked}, and doesn't wait
 * for your threads, so put {@code @Locked} on each piece of the leader's work too.
 */
@Configuration
public class LeaderRegistry {
    @Bean
    LockRegistry lockRegistry(Fencelock client) {
        return key -> client.lock(key.toString(), LockOptions.defaults().group("leader"));
    }
}
