import java.net.URI;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import javax.sql.DataSource;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessLock;
import org.apache.curator.framework.recipes.locks.InterProcessMultiLock;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.recipes.locks.InterProcessReadWriteLock;
import org.apache.curator.framework.recipes.locks.InterProcessSemaphoreV2;
import org.apache.curator.retry.ExponentialBackoffRetry;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RPermitExpirableSemaphore;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** The features of Redisson, Curator and {@code FOR UPDATE}. */
final class Peers {
    private static final String FOR_UPDATE = "SELECT name FROM stock WHERE name = ANY(?) ORDER BY name FOR UPDATE";

    private Peers() {}

    /** Connects Redisson. Its grouped multi-lock keeps all names in one hash, which its plain locks ignore. */
    static Driver.Library redisson(String url, boolean isGrouped) {
        Config config = new Config();
        config.setLockWatchdogTimeout(Driver.TTL_MS);
        config.useSingleServer().setAddress(url.replaceAll("/$", ""));
        RedissonClient client = Redisson.create(config);
        return (feature, names) -> {
            String name = names.get(0);
            RLock lock = client.getLock(name);
            if (feature.equals("try") || feature.equals("inspect")) {
                CompletableFuture.runAsync(() -> lock.lock(Driver.TTL_MS, TimeUnit.MILLISECONDS))
                        .join();
            }
            return switch (feature) {
                case "lock" -> Operations.cycle(lock);
                case "try" -> () -> Driver.check(!lock.tryLock());
                case "reentrant" -> Operations.around(lock, Operations.cycle(lock));
                case "reader" -> Operations.cycle(client.getReadWriteLock(name).readLock());
                case "permit" -> {
                    // Unlike RSemaphore, this one frees the permit of a dead holder.
                    RPermitExpirableSemaphore permits = client.getPermitExpirableSemaphore(name);
                    permits.trySetPermits(Driver.PERMITS);
                    yield () -> permits.release(permits.acquire(Driver.TTL_MS, TimeUnit.MILLISECONDS));
                }
                case "all" ->
                    () -> {
                        RLock all = isGrouped
                                ? client.getMultiLock(name, List.<Object>copyOf(names))
                                : client.getMultiLock(
                                        names.stream().map(client::getLock).toArray(RLock[]::new));
                        Operations.cycle(all).run();
                    };
                case "inspect" -> lock::isLocked;
                default -> throw new IllegalArgumentException("unknown feature " + feature);
            };
        };
    }

    static Driver.Library curator(String url) {
        CuratorFramework client = CuratorFrameworkFactory.newClient(
                URI.create(url).getAuthority(), Driver.TTL_MS, 15_000, new ExponentialBackoffRetry(1000, 3));
        client.start();
        return (feature, names) -> {
            List<String> paths = names.stream().map("/"::concat).toList();
            String path = paths.get(0);
            InterProcessMutex lock = new InterProcessMutex(client, path);
            if (feature.equals("try") || feature.equals("inspect")) {
                new InterProcessMutex(client, path).acquire();
            }
            return switch (feature) {
                case "lock" -> cycle(lock);
                case "try" -> () -> Driver.check(!lock.acquire(0, TimeUnit.SECONDS));
                case "reentrant" ->
                    () -> {
                        lock.acquire();
                        cycle(lock).run();
                        lock.release();
                    };
                case "reader" -> cycle(new InterProcessReadWriteLock(client, path).readLock());
                case "permit" -> {
                    InterProcessSemaphoreV2 permits = new InterProcessSemaphoreV2(client, path, Driver.PERMITS);
                    yield () -> permits.acquire().close();
                }
                case "all" ->
                    () -> cycle(new InterProcessMultiLock(client, paths)).run();
                case "inspect" -> lock::getParticipantNodes;
                default -> throw new IllegalArgumentException("unknown feature " + feature);
            };
        };
    }

    private static Driver.Operation cycle(InterProcessLock lock) {
        return () -> {
            lock.acquire();
            lock.release();
        };
    }

    static Driver.Library forUpdate(String database) {
        DataSource pool = Operations.pool(database);
        return (feature, names) -> () -> {
            try (Connection db = pool.getConnection();
                    PreparedStatement select = db.prepareStatement(FOR_UPDATE)) {
                db.setAutoCommit(false);
                select.setArray(1, db.createArrayOf("text", names.toArray()));
                try (ResultSet rows = select.executeQuery()) {
                    Driver.check(rows.next());
                }
                db.commit();
            }
        };
    }
}
