import dev.fencelock.ClientOptions;
import dev.fencelock.Fencelock;
import dev.fencelock.NamedLock;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;
import net.javacrumbs.shedlock.core.DefaultLockingTaskExecutor;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.core.SimpleLock;
import net.javacrumbs.shedlock.provider.jdbc.JdbcLockProvider;
import net.javacrumbs.shedlock.provider.redis.jedis4.JedisLockProvider;
import org.h2.jdbcx.JdbcDataSource;
import redis.clients.jedis.JedisPool;

/** Replaces ShedLock in two releases, as its page says: REDIS-URL NAME. */
final class ShedLockPage {
    private ShedLockPage() {}

    public static void main(String[] arguments) throws Exception {
        JdbcDataSource source = new JdbcDataSource();
        source.setUrl("jdbc:h2:mem:shop;DB_CLOSE_DELAY=-1");
        try (var connection = source.getConnection();
                var statement = connection.createStatement()) {
            statement.execute("CREATE TABLE shedlock(name VARCHAR(64) PRIMARY KEY, lock_until TIMESTAMP,"
                    + " locked_at TIMESTAMP, locked_by VARCHAR(255))");
        }
        var shedlock = new DefaultLockingTaskExecutor(new JdbcLockProvider(source));
        Fencelock client = Fencelock.connect(arguments[0]);
        NamedLock lock = client.lock("nightly-" + arguments[1]);
        Consumer<Runnable> release2 = task -> new page.Nightly(lock, task).nightly();
        List<Consumer<Runnable>> releases = List.of(
                task -> shedlock.executeWithLock(task, once()),
                task -> shedlock.executeWithLock((Runnable) () -> release2.accept(task), once()),
                release2);
        for (int holder = 0; holder < 3; holder++) {
            for (int other = 0; other < 3; other++) {
                boolean excluded = excludes(releases.get(holder), releases.get(other));
                System.out.println(holder + " excludes " + other + ": " + excluded);
            }
        }
        bareDelete(arguments[0], arguments[1]);
        System.exit(0);
    }

    private static LockConfiguration once() {
        Duration atMost = Duration.ofMinutes(30);
        return new LockConfiguration(Instant.now(), "nightly", atMost, Duration.ofMillis(1));
    }

    /** Returns true if {@code other} skips its task while the holder runs, and only then. */
    private static boolean excludes(Consumer<Runnable> holder, Consumer<Runnable> other) throws InterruptedException {
        Thread.sleep(5); // so that `lockAtLeastFor` of the last task is over
        CountDownLatch runs = new CountDownLatch(1);
        CountDownLatch end = new CountDownLatch(1);
        Thread thread = new Thread(() -> holder.accept(() -> {
            runs.countDown();
            await(end);
        }));
        thread.start();
        runs.await();
        AtomicBoolean meanwhile = new AtomicBoolean();
        other.accept(() -> meanwhile.set(true));
        end.countDown();
        thread.join();
        Thread.sleep(5);
        AtomicBoolean afterwards = new AtomicBoolean();
        other.accept(() -> afterwards.set(true));
        if (!afterwards.get()) {
            throw new IllegalStateException("the lock is still held");
        }
        return !meanwhile.get();
    }

    /** Shows the reason why ShedLock's Redis record and fencelock's must not share a key. */
    private static void bareDelete(String url, String name) throws InterruptedException {
        try (JedisPool pool = new JedisPool(url);
                Fencelock client =
                        Fencelock.connect(url, ClientOptions.defaults().prefix("job-lock:default:"))) {
            NamedLock ours = client.lock(name);
            client.inspect(name); // loads and connects everything before the clock runs
            Duration atMost = Duration.ofMillis(1_500);
            SimpleLock old = new JedisLockProvider(pool)
                    .lock(new LockConfiguration(Instant.now(), name, atMost, Duration.ZERO))
                    .orElseThrow();
            System.out.println("the same key: " + !ours.tryLock());
            // The old holder takes longer than it said.
            System.out.println("ours: " + ours.tryLock(60, TimeUnit.SECONDS));
            old.unlock();
            System.out.println(
                    "its unlock deletes ours: " + client.inspect(name).state());
            client.forceClose();
        }
    }

    private static void await(CountDownLatch latch) {
        try {
            latch.await();
        } catch (InterruptedException e) {
            throw new IllegalStateException(e);
        }
    }
}
