import dev.fencelock.Fencelock;
import dev.fencelock.RustLock;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.retry.ExponentialBackoffRetry;

/** Passes the leadership from Curator's latch to fencelock and back: HOSTS ROOT LAYOUT. */
final class LeaderLatchPage {
    private LeaderLatchPage() {}

    public static void main(String[] arguments) throws Exception {
        CuratorFramework curator = CuratorFrameworkFactory.newClient(arguments[0], new ExponentialBackoffRetry(100, 3));
        curator.start();
        String path = arguments[1] + "/leader";
        curator.create().creatingParentsIfNeeded().forPath(path);
        Fencelock client = Fencelock.connect(
                "zookeeper://" + arguments[0] + "/?fl.root=" + arguments[1] + "&fl.node_layout=" + arguments[2]);

        LeaderLatch first = new LeaderLatch(curator, path);
        first.start();
        first.await();
        CompletableFuture<RustLock> next = client.lock("leader").acquireAsync();
        awaitCandidates(curator, path);
        Thread.sleep(2_000);
        System.out.println("fencelock leads alongside a latch: " + next.isDone());
        first.close();

        LeaderLatch restarted = new LeaderLatch(curator, path);
        try (RustLock held = next.join()) {
            restarted.start();
            awaitCandidates(curator, path);
            System.out.println("a latch leads alongside fencelock: " + restarted.await(2, TimeUnit.SECONDS));
        }
        restarted.await();
        System.exit(0); // Curator's client is still open
    }

    private static void awaitCandidates(CuratorFramework curator, String path) throws Exception {
        while (curator.getChildren().forPath(path).size() < 2) {
            Thread.sleep(10);
        }
    }
}
