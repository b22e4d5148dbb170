package shop;

import dev.fencelock.spring.Locks;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * Group commit: one fenced transaction serves all buyers that wait in this process.
 *
 * <p>Inject {@link Locks}, create {@code new GroupCommit<>(locks, "product/123", this::sell)} once,
 * and call {@link #buy} in each request.
 *
 * <ul>
 *   <li>End your own transaction before you wait, including Spring's open-in-view, because the batch
 *       may need your row, lock or connection. Your rollback doesn't undo a sale.
 *   <li>An exception fails the whole batch, so return "sold out" as a result. After an error in the
 *       commit or its callbacks, check if the orders were stored.
 *   <li>The lock's timeout counts from a batch's first order.
 *   <li>The batch runs on its own thread, so {@code sell} doesn't see your request's thread-locals.
 * </ul>
 */
public final class GroupCommit<O, R> {
    private final class Batch {
        final List<O> orders = new ArrayList<>();
        final CompletableFuture<List<R>> results = new CompletableFuture<>();
    }

    private final Locks locks;
    private final String name;
    private final Function<List<O>, List<R>> sell;
    /** The batch that waits for the lock and still accepts orders, or null. */
    private Batch open;

    /** Creates the queue of one lock. {@code sell} runs in the transaction, and returns one result per order. */
    public GroupCommit(Locks locks, String name, Function<List<O>, List<R>> sell) {
        this.locks = locks;
        this.name = name;
        this.sell = sell;
    }

    /**
     * Returns the order's result after the commit. An interrupt doesn't end the wait, and its flag
     * stays set.
     *
     * @throws java.util.concurrent.CompletionException if the batch has failed; the cause is its error
     * @throws IllegalStateException inside a transaction, whose rows the batch might wait for
     */
    public R buy(O order) {
        if (TransactionSynchronizationManager.isActualTransactionActive()) {
            throw new IllegalStateException("the batch has its own transaction; call buy outside of yours");
        }
        return add(order).join();
    }

    private synchronized CompletableFuture<R> add(O order) {
        if (open == null) {
            Batch batch = new Batch();
            // The batch has its own thread, so an interrupted buyer can't strand the others.
            new Thread(() -> run(batch), "group commit").start();
            open = batch;
        }
        int index = open.orders.size();
        open.orders.add(order);
        return open.results.thenApply(results -> results.get(index));
    }

    private synchronized void close(Batch batch) {
        if (open == batch) {
            open = null;
        }
    }

    private void run(Batch batch) {
        try {
            batch.results.complete(locks.inTransaction(name, status -> sellAll(batch)));
        } catch (Throwable error) {
            close(batch);
            batch.results.completeExceptionally(error);
        }
    }

    private List<R> sellAll(Batch batch) {
        close(batch);
        List<R> results = new ArrayList<>(sell.apply(new ArrayList<>(batch.orders)));
        if (results.size() != batch.orders.size()) {
            throw new IllegalStateException("sell must return one result per order");
        }
        return results;
    }
}
