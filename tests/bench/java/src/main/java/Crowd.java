import java.net.URI;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.ExponentialBackoffRetry;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** Runs one crowd of threads for the benchmark. {@code src/sections/crowd.rs} describes it. */
public final class Crowd {
    private static final long WARM_UP_MS = 2000;
    private static final long MEASURED_MS = 2000;
    private static final long PAUSE_MS = 1000;
    private static final long MAX_RECOVERY_SECONDS = 5;
    private static final long FOREVER_SECONDS = 3600;

    private static final AtomicLong GRANTS = new AtomicLong();
    private static final AtomicLong ERRORS = new AtomicLong();
    private static volatile boolean isOver;

    private interface Client {
        /** Acquires and releases. Returns the instant of the grant, or null after the timeout. */
        Long use(String name, long seconds) throws Exception;
    }

    private Crowd() {}

    /** Takes a URL, the kind of lock, the numbers of clients and callers, and the timeout. */
    public static void main(String[] arguments) throws Exception {
        List<Client> clients = new ArrayList<>();
        while (clients.size() < Integer.parseInt(arguments[2])) {
            clients.add(connect(arguments[0], arguments[1]));
        }
        String name = "/bench/" + UUID.randomUUID();
        // The JVM only compiles code that runs often.
        for (int i = 0; i < 300; i++) {
            clients.get(i % clients.size()).use(name, MAX_RECOVERY_SECONDS);
        }
        long timeout = arguments[4].equals("0") ? FOREVER_SECONDS : Long.parseLong(arguments[4]);
        CountDownLatch start = new CountDownLatch(1);
        List<Thread> callers = new ArrayList<>();
        while (callers.size() < Integer.parseInt(arguments[3])) {
            Client client = clients.get(callers.size() % clients.size());
            Thread caller = new Thread(null, () -> call(start, client, name, timeout), "", 1 << 18);
            caller.start();
            callers.add(caller);
        }
        start.countDown();
        Thread.sleep(WARM_UP_MS);

        long began = System.nanoTime();
        long grantsBefore = GRANTS.get();
        List<Double> waits = new ArrayList<>();
        while (System.nanoTime() - began < MEASURED_MS * 1e6) {
            waits.add(secondsToUse(clients.get(0), name + "-" + waits.size()));
            Thread.sleep(50);
        }
        double rate = (GRANTS.get() - grantsBefore) * 1e9 / (System.nanoTime() - began);
        long errors = ERRORS.get();
        isOver = true;
        callers.forEach(Thread::interrupt);
        long giveUp = System.nanoTime() + TimeUnit.SECONDS.toNanos(MAX_RECOVERY_SECONDS);
        for (Thread caller : callers) {
            TimeUnit.NANOSECONDS.timedJoin(caller, giveUp - System.nanoTime());
        }
        waits.sort(null);
        double recovery = secondsToUse(clients.get(0), name);
        System.out.println(List.of(rate, waits.get(waits.size() / 2), recovery, errors));
        Runtime.getRuntime().halt(0);
    }

    private static void call(CountDownLatch start, Client client, String name, long timeout) {
        try {
            start.await();
            Thread.sleep(ThreadLocalRandom.current().nextLong(PAUSE_MS));
            while (!isOver) {
                if (tryToUse(client, name, timeout) != null) {
                    GRANTS.incrementAndGet();
                } else if (!isOver) {
                    Thread.sleep(PAUSE_MS);
                }
            }
        } catch (InterruptedException over) {
            Thread.currentThread().interrupt();
        }
    }

    private static Long tryToUse(Client client, String name, long timeout) {
        try {
            return client.use(name, timeout);
        } catch (Exception error) {
            ERRORS.incrementAndGet();
            return null;
        }
    }

    private static double secondsToUse(Client client, String name) {
        long began = System.nanoTime();
        Long granted = tryToUse(client, name, MAX_RECOVERY_SECONDS);
        return granted == null ? MAX_RECOVERY_SECONDS : (granted - began) / 1e9;
    }

    /** Creates each lock as its manual shows. */
    private static Client connect(String url, String kind) {
        if (kind.equals("Redisson")) {
            Config config = new Config();
            config.useSingleServer().setAddress(url.replaceAll("/$", ""));
            RedissonClient client = Redisson.create(config);
            return (name, seconds) -> {
                RLock lock = client.getLock(name);
                try {
                    if (!lock.tryLock(seconds, TimeUnit.SECONDS)) {
                        return null;
                    }
                    long granted = System.nanoTime();
                    lock.unlock();
                    return granted;
                } catch (InterruptedException | RuntimeException error) {
                    // An interrupted call may have got the lock.
                    Thread.interrupted();
                    lock.unlockAsync();
                    throw error;
                }
            };
        }
        // A short session keeps the nodes of this crowd from disturbing later runs.
        CuratorFramework client =
                CuratorFrameworkFactory.newClient(
                        URI.create(url).getAuthority(),
                        15_000,
                        15_000,
                        new ExponentialBackoffRetry(1000, 3));
        client.start();
        return (name, seconds) -> {
            InterProcessMutex lock = new InterProcessMutex(client, name);
            if (!lock.acquire(seconds, TimeUnit.SECONDS)) {
                return null;
            }
            long granted = System.nanoTime();
            lock.release();
            return granted;
        };
    }
}
