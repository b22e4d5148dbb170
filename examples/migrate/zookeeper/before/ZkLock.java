import java.util.Collections;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;
import org.I0Itec.zkclient.IZkDataListener;
import org.I0Itec.zkclient.ZkClient;
import org.springframework.stereotype.Component;

/**
 * A hand-written lock. Each thread creates a sequential node with a bare number, and watches only the node
 * before its own.
 */
@Component
public class ZkLock implements Lock, AutoCloseable {
    private static final String PATH = "/locks/order-code";
    private final ZkClient zk = new ZkClient("127.0.0.1:2181");
    private final ThreadLocal<String> node = new ThreadLocal<>();

    public ZkLock() {
        zk.createPersistent(PATH, true);
    }

    public void lock() {
        node.set(zk.createEphemeralSequential(PATH + "/", "lock"));
        while (true) {
            List<String> names = zk.getChildren(PATH);
            Collections.sort(names);
            int position = names.indexOf(node.get().substring(PATH.length() + 1));
            if (position == 0) {
                return;
            }
            awaitDeletion(PATH + "/" + names.get(position - 1));
        }
    }

    private void awaitDeletion(String path) {
        CompletableFuture<Void> deleted = new CompletableFuture<>();
        IZkDataListener listener = new IZkDataListener() {
            public void handleDataChange(String changed, Object data) {}

            public void handleDataDeleted(String gone) {
                deleted.complete(null);
            }
        };
        zk.subscribeDataChanges(path, listener);
        if (zk.exists(path)) {
            deleted.join();
        }
        zk.unsubscribeDataChanges(path, listener);
    }

    public void unlock() {
        zk.delete(node.get());
    }

    public void close() {
        zk.close();
    }

    public void lockInterruptibly() {
        throw new UnsupportedOperationException();
    }

    public boolean tryLock() {
        throw new UnsupportedOperationException();
    }

    public boolean tryLock(long time, TimeUnit unit) {
        throw new UnsupportedOperationException();
    }

    public Condition newCondition() {
        throw new UnsupportedOperationException();
    }
}
