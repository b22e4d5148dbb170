package shop;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;

import dev.fencelock.Fencelock;
import dev.fencelock.FencelockException;
import dev.fencelock.RustLock;
import dev.fencelock.spring.Locks;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.function.UnaryOperator;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.boot.SpringApplication;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Tests the recipe on SQLite. An order is a letter, and its result is the capital letter. */
@Timeout(value = 120, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class GroupCommitTest {
    private static final String NAME = "product/123";

    private record Buyer(Thread thread, FutureTask<String> reply) {}

    private final List<List<String>> batches = new ArrayList<>();
    private volatile UnaryOperator<List<String>> afterWrites = UnaryOperator.identity();
    private ConfigurableApplicationContext shop;
    private GroupCommit<String, String> sales;

    @BeforeEach
    void start(@TempDir Path folder) {
        shop = SpringApplication.run(
                ShopApplication.class,
                "--spring.main.web-application-type=none",
                "--logging.level.root=warn",
                "--fencelock.url=memory:",
                "--fencelock.timeout=100s",
                "--spring.datasource.url=jdbc:sqlite:" + folder.resolve("shop.db") + "?busy_timeout=100000");
        sales = new GroupCommit<>(shop.getBean(Locks.class), NAME, this::sell);
    }

    @AfterEach
    void stop() {
        shop.close();
    }

    @Test
    void waitingBuyersShareATransactionAndOnlyHearAfterItsCommit() throws Exception {
        CompletableFuture<Void> reached = new CompletableFuture<>();
        CompletableFuture<Void> proceed = new CompletableFuture<>();
        beforeCommit(() -> {
            reached.complete(null);
            proceed.join();
        });
        List<Buyer> buyers = twoBuyersInOneBatch();
        reached.get();
        Buyer late = waitingBuyer("c");
        assertEquals(List.of(), stored());
        buyers.forEach(buyer -> assertFalse(buyer.reply.isDone()));

        proceed.complete(null);
        assertEquals("A", buyers.get(0).reply.get());
        assertEquals("B", buyers.get(1).reply.get());
        assertEquals("C", late.reply.get());
        assertEquals(List.of(List.of("a", "b"), List.of("c")), batches);
        assertEquals(List.of("a", "b", "c"), stored());
    }

    @Test
    void aFailedBatchFailsEachBuyerAndTheNextBatchWorks() throws Exception {
        afterWrites = results -> {
            throw new StackOverflowError();
        };
        assertEachFails(twoBuyersInOneBatch(), StackOverflowError.class);
        afterWrites = results -> results.subList(0, 1);
        assertEachFails(twoBuyersInOneBatch(), IllegalStateException.class);
        beforeCommit(() -> {
            throw new ArithmeticException();
        });
        assertEachFails(twoBuyersInOneBatch(), ArithmeticException.class);

        afterWrites = UnaryOperator.identity();
        assertEquals("C", sales.buy("c"));
        assertEquals(List.of("c"), stored());
    }

    @Test
    void anInterruptedBuyerGetsItsResultAndKeepsTheInterrupt() throws Exception {
        RustLock held = shop.getBean(Fencelock.class).lock(NAME).acquire();
        Buyer first = waitingBuyer("a");
        Buyer second = waitingBuyer("b");
        first.thread.interrupt();
        held.close();
        assertEquals("A, interrupted", first.reply.get());
        assertEquals("B", second.reply.get());
        assertEquals(List.of("a", "b"), stored());
    }

    @Test
    void closingTheClientFailsWaitingAndLaterBuyers() throws Exception {
        Fencelock client = shop.getBean(Fencelock.class);
        client.lock(NAME).acquire();
        List<Buyer> buyers = List.of(waitingBuyer("a"), waitingBuyer("b"));
        client.close();
        assertEachFails(buyers, FencelockException.class);
        assertThrows(CompletionException.class, () -> sales.buy("c"));
        assertEquals(List.of(), stored());
    }

    @Test
    void aBuyerInsideATransactionIsRejected() {
        TransactionTemplate own = shop.getBean(TransactionTemplate.class);
        assertThrows(IllegalStateException.class, () -> own.execute(status -> sales.buy("a")));
        assertEquals(List.of(), batches);
    }

    private List<String> sell(List<String> orders) {
        batches.add(orders);
        for (String order : orders) {
            shop.getBean(JdbcTemplate.class).update("INSERT INTO orders VALUES (?, '123')", order);
        }
        return afterWrites.apply(orders.stream().map(String::toUpperCase).toList());
    }

    private List<String> stored() {
        return shop.getBean(JdbcTemplate.class).queryForList("SELECT id FROM orders ORDER BY id", String.class);
    }

    private void beforeCommit(Runnable action) {
        TransactionSynchronization callback = new TransactionSynchronization() {
            @Override
            public void beforeCommit(boolean isReadOnly) {
                action.run();
            }
        };
        afterWrites = results -> {
            TransactionSynchronizationManager.registerSynchronization(callback);
            return results;
        };
    }

    private List<Buyer> twoBuyersInOneBatch() throws InterruptedException {
        try (RustLock held = shop.getBean(Fencelock.class).lock(NAME).acquire()) {
            return List.of(waitingBuyer("a"), waitingBuyer("b"));
        }
    }

    private Buyer waitingBuyer(String order) throws InterruptedException {
        FutureTask<String> reply =
                new FutureTask<>(() -> sales.buy(order) + (Thread.interrupted() ? ", interrupted" : ""));
        Thread thread = new Thread(reply);
        thread.start();
        while (thread.getState() != Thread.State.WAITING) {
            Thread.sleep(1);
        }
        return new Buyer(thread, reply);
    }

    private static void assertEachFails(List<Buyer> buyers, Class<? extends Throwable> kind) {
        for (Buyer buyer : buyers) {
            Throwable thrown =
                    assertThrows(ExecutionException.class, buyer.reply::get).getCause();
            assertInstanceOf(kind, thrown.getCause());
        }
    }
}
