import dev.fencelock.Fencelock;
import dev.fencelock.LockOptions;
import dev.fencelock.NamedLock;
import java.time.Duration;
import java.util.List;
import javax.sql.DataSource;

/** The features of fencelock's Java client. */
final class FencelockLibrary implements Driver.Library {
    private final Fencelock client;
    private final String database;
    private int ticks;

    FencelockLibrary(String url, String database) {
        this.client = Fencelock.connect(url);
        this.database = database;
    }

    @Override
    public Driver.Operation prepare(String feature, List<String> names) {
        String name = names.get(0);
        NamedLock lock = client.lock(name);
        LockOptions options = LockOptions.defaults();
        return switch (feature) {
            case "lock" -> Operations.cycle(lock);
            case "try" -> () -> Driver.check(!lock.tryLock());
            case "reentrant" -> Operations.around(lock, Operations.cycle(lock));
            case "reader" -> Operations.cycle(client.readWriteLock(name).readLock());
            case "permit" -> {
                NamedLock permits = client.lock(name, options.limit(Driver.PERMITS));
                yield () -> permits.acquire().release();
            }
            case "all" -> () -> Operations.cycle(client.lockAll(names)).run();
            case "tick" -> {
                LockOptions once = options.minHold(Duration.ofMillis(Driver.TTL_MS));
                yield () -> client.lock(name + "-" + ticks++, once)
                        .tryAcquire()
                        .orElseThrow()
                        .release();
            }
            case "fence" -> {
                DataSource pool = Operations.pool(database);
                yield () -> client.lockAll(names).runInTransaction(pool, connection -> {});
            }
            case "detach" -> () -> client.resume(lock.acquire().detach()).release();
            case "inspect" -> () -> client.inspect(name);
            case "list" -> () -> Driver.check(client.list().size() >= names.size());
            default -> throw new IllegalArgumentException("unknown feature " + feature);
        };
    }
}
