import java.util.concurrent.TimeUnit;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.ExponentialBackoffRetry;

/** Runs an {@link OutageWorker} with Curator's InterProcessMutex. */
record CuratorWorker(CuratorFramework client) implements OutageWorker.Client {
    private static final int TTL_MS = 30_000;

    public static void main(String[] args) throws Exception {
        new OutageWorker(System.out).run(() -> connect(args[0]), System.in);
        System.exit(0);
    }

    private static CuratorWorker connect(String hosts) throws InterruptedException {
        var client = CuratorFrameworkFactory.builder()
                .connectString(hosts)
                .sessionTimeoutMs(TTL_MS)
                .retryPolicy(new ExponentialBackoffRetry(1_000, 3))
                .build();
        client.start();
        client.blockUntilConnected();
        return new CuratorWorker(client);
    }

    @Override
    public OutageWorker.Lease acquire(String name, boolean waits) throws Exception {
        var mutex = new InterProcessMutex(client, "/curator/" + name);
        if (waits) {
            mutex.acquire();
        } else if (!mutex.acquire(0, TimeUnit.SECONDS)) {
            return null;
        }
        long session = sessionId();
        return () -> {
            mutex.release();
            // The release also succeeds if the lock has ended with its session.
            return sessionId() == session;
        };
    }

    @Override
    public void close() {
        client.close();
    }

    private long sessionId() throws Exception {
        return client.getZookeeperClient().getZooKeeper().getSessionId();
    }
}
