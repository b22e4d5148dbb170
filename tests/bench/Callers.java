import java.net.URI;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Scanner;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Semaphore;
import java.util.concurrent.ThreadLocalRandom;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.ExponentialBackoffRetry;
import org.redisson.Redisson;
import org.redisson.config.Config;

/** Does the same as {@code callers.py} with Redisson or Curator, depending on the URL. */
public final class Callers {
    private static final int WARM_UP_THREADS = 12;
    private static final int WARM_UP_CYCLES = 50;
    private static final int ARRIVAL_MS = 100;
    private static final ExecutorService THREADS = Executors.newCachedThreadPool();

    private interface Client {
        AutoCloseable acquire(String name) throws Exception;
    }

    public static void main(String[] arguments) throws Exception {
        Client client = connect(URI.create(arguments[0]));
        inThreads(WARM_UP_THREADS, () -> warmUp(client));
        System.out.println("null");
        for (Scanner input = new Scanner(System.in); input.hasNextLine(); ) {
            String[] request = input.nextLine().replaceAll("[\\[\\]\"]", "").split(", ");
            int callers = Integer.parseInt(request[2]);
            Semaphore mutex = new Semaphore(request[0].contains("mutex") ? 1 : callers, true);
            long workMs = Math.round(Double.parseDouble(request[3]) * 1e3);
            long restMs = request[0].contains("rests") ? workMs : 0;
            double end = Double.parseDouble(request[4]);
            List<?> calls = inThreads(callers, () -> repeat(client, request[1], mutex, workMs, restMs, end));
            System.out.println("{\"calls\": " + calls + "}");
        }
        System.exit(0);
    }

    /** The JVM only compiles code that runs often. */
    private static List<?> warmUp(Client client) throws Exception {
        String name = "bench/" + UUID.randomUUID();
        for (int i = 0; i < WARM_UP_CYCLES; i++) {
            client.acquire(name).close();
        }
        return List.of();
    }

    private static List<?> repeat(Client client, String name, Semaphore mutex, long workMs, long restMs, double end)
            throws Exception {
        Thread.sleep(ThreadLocalRandom.current().nextInt(ARRIVAL_MS));
        List<List<Double>> calls = new ArrayList<>();
        for (double requested = now(); requested < end || calls.isEmpty(); requested = now()) {
            mutex.acquire();
            AutoCloseable held = client.acquire(name);
            double entered = now();
            if (workMs > 0) {
                Thread.sleep(workMs);
            }
            double left = now();
            held.close();
            mutex.release();
            calls.add(List.of(requested, entered, left, now()));
            if (restMs > 0) {
                Thread.sleep(restMs);
            }
        }
        return calls;
    }

    private static List<?> inThreads(int count, Callable<List<?>> task) throws Exception {
        List<Object> all = new ArrayList<>();
        for (var part : THREADS.invokeAll(Collections.nCopies(count, task))) {
            all.addAll(part.get());
        }
        return all;
    }

    private static double now() {
        return System.nanoTime() / 1e9;
    }

    /** Creates each lock as its manual shows. */
    private static Client connect(URI url) {
        if (url.getScheme().startsWith("redis")) {
            Config config = new Config();
            if (url.getScheme().equals("redis")) {
                config.useSingleServer().setAddress("redis://" + url.getAuthority());
            } else {
                var sentinels =
                        config.useSentinelServers().setMasterName(url.getPath().substring(1));
                for (String host : url.getAuthority().split(",")) {
                    sentinels.addSentinelAddress("redis://" + host);
                }
            }
            var redisson = Redisson.create(config);
            return name -> {
                var lock = redisson.getLock(name);
                lock.lock();
                return lock::unlock;
            };
        }
        var curator = CuratorFrameworkFactory.newClient(url.getAuthority(), new ExponentialBackoffRetry(1000, 3));
        curator.start();
        return name -> {
            var lock = new InterProcessMutex(curator, "/" + name);
            lock.acquire();
            return lock::release;
        };
    }
}
