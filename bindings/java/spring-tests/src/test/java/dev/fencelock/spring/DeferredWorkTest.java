package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.fencelock.LockInfo;
import dev.fencelock.UnfencedException;
import java.time.LocalDate;
import java.util.Arrays;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.springframework.data.domain.Page;
import org.springframework.http.ResponseEntity;
import org.springframework.scheduling.annotation.Async;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.web.context.request.async.DeferredResult;
import reactor.core.publisher.Mono;

/** Results whose work outlives the method, where the declared type doesn't show it. */
@NeedsPostgresql
class DeferredWorkTest {
    private static Database database;
    private static App app;
    private static Shop shop;
    private static Locks locks;

    static class Service {
        @Async
        @Locked(value = Race.NAME, fence = true)
        @Transactional
        public CompletableFuture<String> fenced(Supplier<CompletableFuture<String>> body) {
            return body.get();
        }

        @Async
        @Locked(Race.NAME)
        @Transactional
        public CompletableFuture<String> unfenced(Supplier<CompletableFuture<String>> body) {
            return body.get();
        }
    }

    /** Shows when a thread has begun to wait for it. */
    private static final class Unfinished extends CompletableFuture<String> {
        volatile boolean interruptsFirstWait;

        @Override
        public String get() throws InterruptedException, ExecutionException {
            if (interruptsFirstWait) {
                interruptsFirstWait = false;
                throw new InterruptedException();
            }
            return super.get();
        }

        Unfinished afterSale() {
            shop.sell();
            return this;
        }

        void awaitWaiter() {
            Race.await("a wait for the future", () -> getNumberOfDependents() > 0);
        }
    }

    @BeforeAll
    static void start() {
        database = new Database("postgresql");
        app = new App(database).beans(Shop.class, Service.class).start();
        shop = app.bean(Shop.class);
        locks = app.bean(Locks.class);
    }

    @BeforeEach
    void reset() {
        database.reset(1);
    }

    @AfterAll
    static void stop() {
        app.close();
        database.close();
    }

    private static LockInfo.State state() {
        return app.other().inspect(Race.NAME).state();
    }

    @Test
    void g11_aDeferredValueFailsAndRollsBack() {
        Callable<String> callable = () -> "sold";
        Supplier<String> supplier = () -> "sold";
        for (Object result : Arrays.asList(
                callable,
                supplier,
                new CompletableFuture<>(),
                Stream.of(1),
                Mono.empty(),
                new DeferredResult<>(),
                Optional.of(callable),
                ResponseEntity.ok(callable))) {
            assertThatThrownBy(() -> shop.locked(1, () -> shop.sell() > 0 ? result : null))
                    .isInstanceOf(UnfencedException.class)
                    .hasMessageContaining("lock \"product/1\": the method returns");
            assertThatThrownBy(() -> locks.inTransaction("product/1", status -> shop.sell() > 0 ? result : null))
                    .isInstanceOf(UnfencedException.class)
                    .hasMessageContaining("lock \"product/1\": the method returns");
        }
        assertThat(database.sold()).isZero();
        assertThat(state()).isEqualTo(LockInfo.State.FREE);
    }

    @Test
    void finishedResultsPass() throws Exception {
        for (Object result : Arrays.asList(
                CompletableFuture.completedFuture(1),
                LocalDate.now(),
                Page.empty(),
                Optional.empty(),
                ResponseEntity.ok().build())) {
            assertThat(shop.locked(1, () -> result)).isSameAs(result);
            Object returned = locks.inTransaction("product/1", status -> result);
            assertThat(returned).isSameAs(result);
        }
    }

    @Test
    void g11_anUnfinishedFutureKeepsTheLockAndThenFails() {
        Unfinished work = new Unfinished();
        CompletableFuture<String> call = app.bean(Service.class).fenced(work::afterSale);
        work.awaitWaiter();
        assertThat(state()).isEqualTo(LockInfo.State.HELD);
        work.complete("sold");
        assertThatThrownBy(call::get)
                .isInstanceOf(ExecutionException.class)
                .hasCauseInstanceOf(UnfencedException.class)
                .hasMessageContaining("other threads have no fence");
        assertThat(state()).isEqualTo(LockInfo.State.FREE);
        assertThat(database.sold()).isZero();
    }

    @Test
    void withoutAFenceAnUnfinishedFutureKeepsTheLockPastTheCommit() throws Exception {
        Unfinished work = new Unfinished();
        CompletableFuture<String> call = app.bean(Service.class).unfenced(work::afterSale);
        work.awaitWaiter();
        assertThat(database.sold()).isEqualTo(1);
        assertThat(state()).isEqualTo(LockInfo.State.HELD);
        work.complete("sold");
        assertThat(call.get()).isEqualTo("sold");
        assertThat(state()).isEqualTo(LockInfo.State.FREE);
    }

    @Test
    void anInterruptDoesNotFreeTheLockOfAnUnfinishedFuture() throws Exception {
        Unfinished work = new Unfinished();
        work.interruptsFirstWait = true;
        CompletableFuture<String> call = app.bean(Service.class).unfenced(() -> work);
        Race.await("another wait, or the end", () -> work.getNumberOfDependents() > 0 || call.isDone());
        assertThat(state()).isEqualTo(LockInfo.State.HELD);
        work.complete("sold");
        assertThat(call.get()).isEqualTo("sold");
    }

    @Test
    void aFutureThatFailsLaterReleasesTheLockAndKeepsItsError() {
        Unfinished work = new Unfinished();
        CompletableFuture<String> call = app.bean(Service.class).unfenced(() -> work);
        work.awaitWaiter();
        work.completeExceptionally(new IllegalStateException("no paper"));
        assertThatThrownBy(call::get).hasRootCauseMessage("no paper");
        assertThat(state()).isEqualTo(LockInfo.State.FREE);
    }
}
