import dev.fencelock.Fencelock;
import dev.fencelock.LockOptions;
import dev.fencelock.NamedLock;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.net.URI;
import java.time.Duration;
import java.util.StringJoiner;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.ExponentialBackoffRetry;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.config.Config;

/** Operates one lock in Java for the benchmark. {@code driver.py} describes the commands. */
public final class Driver {
    private static final Pattern COMMAND = Pattern.compile("\\[\"cycles\", (\\d+)]");
    private static final int TTL_MS = 30_000;

    private interface Action {
        void run() throws Exception;
    }

    private record Lock(Action acquire, Action release) {}

    private Driver() {}

    /** Takes a URL and the kind of lock. */
    public static void main(String[] arguments) throws Exception {
        Lock lock = connect(arguments[0], arguments[1]);
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            Matcher command = COMMAND.matcher(line);
            if (!command.matches()) {
                throw new IllegalArgumentException(line);
            }
            System.out.println(cycles(lock, Integer.parseInt(command.group(1))));
        }
        System.exit(0);
    }

    /** Creates each lock as its manual shows, with the same ttl. */
    private static Lock connect(String url, String kind) {
        switch (kind) {
            case "fencelock" -> {
                LockOptions options = LockOptions.defaults().ttl(Duration.ofMillis(TTL_MS));
                NamedLock lock = Fencelock.connect(url).lock("bench/java", options);
                return new Lock(lock::lock, lock::unlock);
            }
            case "redisson" -> {
                Config config = new Config();
                config.setLockWatchdogTimeout(TTL_MS);
                config.useSingleServer().setAddress(url.replaceAll("/$", ""));
                RLock lock = Redisson.create(config).getLock("bench/redisson");
                return new Lock(lock::lock, lock::unlock);
            }
            case "curator" -> {
                String host = URI.create(url).getAuthority();
                CuratorFramework client =
                        CuratorFrameworkFactory.newClient(host, TTL_MS, 15_000, new ExponentialBackoffRetry(1000, 3));
                client.start();
                InterProcessMutex lock = new InterProcessMutex(client, "/bench/curator");
                return new Lock(lock::acquire, lock::release);
            }
            default -> throw new IllegalArgumentException("unknown lock " + kind);
        }
    }

    private static String cycles(Lock lock, int count) throws Exception {
        StringJoiner times = new StringJoiner(",", "[", "]");
        for (int i = 0; i < count; i++) {
            long start = System.nanoTime();
            lock.acquire().run();
            lock.release().run();
            times.add(Long.toString(System.nanoTime() - start));
        }
        return times.toString();
    }
}
