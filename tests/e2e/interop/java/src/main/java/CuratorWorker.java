import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.Scanner;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.ExponentialBackoffRetry;

/** The worker of tests/chaos/outages/worker.py, with Curator's InterProcessMutex. */
final class CuratorWorker {
    private static final int TTL_MS = 30_000;
    private static final int WORK_MS = 300;
    private static final int SLOW_WORK_MS = 10_000;
    private static final int PAUSE_MS = 50;
    private static final int PAUSE_AFTER_ERROR_MS = 1_000;

    private final CuratorFramework client;
    private final Set<String> held = ConcurrentHashMap.newKeySet();
    private final Set<String> slow = ConcurrentHashMap.newKeySet();
    private volatile boolean isStopping;
    private volatile boolean isExiting;

    private CuratorWorker(CuratorFramework client) {
        this.client = client;
    }

    public static void main(String[] args) throws Exception {
        var client = CuratorFrameworkFactory.builder()
                .connectString(args[0])
                .sessionTimeoutMs(TTL_MS)
                .retryPolicy(new ExponentialBackoffRetry(1_000, 3))
                .build();
        client.start();
        client.blockUntilConnected();
        new CuratorWorker(client).run();
    }

    private void run() throws InterruptedException {
        var threads = Executors.newCachedThreadPool();
        var input = new Scanner(System.in);
        while (input.hasNext()) {
            var request = input.next();
            var name = input.next();
            if (request.equals("slow")) {
                slow.add(name);
            } else {
                threads.submit(() -> takeTurns(request, name));
            }
        }
        isStopping = true;
        while (!held.isEmpty()) {
            Thread.sleep(1);
        }
        isExiting = true;
        client.close();
        System.exit(0);
    }

    private Void takeTurns(String request, String name) throws InterruptedException {
        do {
            try {
                takeTurn(name, !request.equals("try"));
            } catch (Exception error) {
                if (isExiting) {
                    break;
                }
                report("failed", name, error.toString());
                Thread.sleep(PAUSE_AFTER_ERROR_MS);
            }
            held.remove(name);
            Thread.sleep(PAUSE_MS);
        } while (request.equals("loop") && !isStopping);
        return null;
    }

    private void takeTurn(String name, boolean waits) throws Exception {
        var mutex = new InterProcessMutex(client, "/curator/" + name);
        if (waits) {
            mutex.acquire();
        } else if (!mutex.acquire(0, TimeUnit.SECONDS)) {
            throw new IllegalStateException("a free lock was busy");
        }
        long session = sessionId();
        held.add(name);
        if (isStopping) {
            mutex.release();
            return;
        }
        slow.remove(name);
        report("enter", name, "");
        Thread.sleep(WORK_MS);
        if (slow.contains(name)) {
            Thread.sleep(SLOW_WORK_MS);
        }
        report("exit", name, "");
        mutex.release();
        // The release also succeeds if the lock has ended with its session.
        report(sessionId() == session ? "released" : "lost", name, "");
    }

    private long sessionId() throws Exception {
        return client.getZookeeperClient().getZooKeeper().getSessionId();
    }

    private static void report(String kind, String name, String error) {
        long now = ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now());
        System.out.println(now + " " + kind + " " + name + " " + error);
    }
}
