import dev.fencelock.Fencelock;
import dev.fencelock.NamedLock;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.ExponentialBackoffRetry;

/** Runs Curator's lock next to fencelock's on one path, as the page on ZooKeeper says: HOSTS ROOT. */
final class CuratorPage {
    private CuratorPage() {}

    public static void main(String[] arguments) throws InterruptedException {
        CuratorFramework curator = CuratorFrameworkFactory.newClient(arguments[0], new ExponentialBackoffRetry(100, 3));
        curator.start();
        InterProcessMutex old = new InterProcessMutex(curator, arguments[1] + "/product-123");
        String url = "zookeeper://" + arguments[0] + "/?fl.node_layout=curator&fl.root=" + arguments[1];
        NamedLock lock = Fencelock.connect(url).lock("product-123");
        Runnable before = () -> {
            try {
                old.acquire();
                Counting.increment();
                old.release();
            } catch (Exception e) {
                throw new IllegalStateException(e);
            }
        };
        Runnable after = () -> {
            lock.lock();
            try {
                Counting.increment();
            } finally {
                lock.unlock();
            }
        };
        System.out.println("lost: " + Counting.lost(before, after));
        System.exit(0); // Curator's client is still open
    }
}
