package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.junit.jupiter.api.Assertions.assertThrows;

import dev.fencelock.LockInfo.State;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalEventListener;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** The callbacks of a transaction, such as the eviction of a cache, run under its lock. */
@NeedsPostgresql
class CallbacksTest {
    private static Database database;
    private static App app;
    private static Shop shop;

    enum Call {
        PLAIN,
        FENCED,
        JOINED_PLAIN,
        JOINED_FENCED;

        /** Sells a unit, and then runs more work in the same transaction. */
        void sellAnd(Runnable more) throws Exception {
            boolean joins = this == JOINED_PLAIN || this == JOINED_FENCED;
            Callable<Integer> work = () -> {
                int stock = joins ? lock(shop::sell) : shop.sell();
                more.run();
                return stock;
            };
            int result = joins ? shop.transactional(work) : lock(work);
            assertThat(result).isEqualTo(100);
        }

        private int lock(Callable<Integer> body) throws Exception {
            return this == PLAIN || this == JOINED_PLAIN ? shop.plain(1, body) : shop.locked(1, body);
        }
    }

    static class Listener {
        @TransactionalEventListener(phase = TransactionPhase.AFTER_COMPLETION)
        public void run(Runnable event) {
            event.run();
        }
    }

    @BeforeAll
    static void start() {
        database = new Database("postgresql");
        app = new App(database).beans(Shop.class, Listener.class).start();
        shop = app.bean(Shop.class);
    }

    @BeforeEach
    void reset() {
        database.reset(100);
    }

    @AfterEach
    void assertFree() {
        assertThat(state()).isEqualTo(State.FREE);
    }

    @AfterAll
    static void stop() {
        app.close();
        database.close();
    }

    private static State state() {
        return app.other().inspect(Race.NAME).state();
    }

    /** Runs work in {@code afterCommit}, in a listener, and in a listener for an event of {@code afterCommit}. */
    private static void inThreeCallbacks(Runnable work) {
        app.context().publishEvent(work);
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void afterCommit() {
                work.run();
                app.context().publishEvent(work);
            }
        });
    }

    @ParameterizedTest
    @EnumSource
    void theLockLastsThroughTheCallbacksOfACommit(Call call) throws Exception {
        List<State> states = new ArrayList<>();
        call.sellAnd(() -> inThreeCallbacks(() -> states.add(state())));
        assertThat(states).containsExactly(State.HELD, State.HELD, State.HELD);
    }

    @ParameterizedTest
    @EnumSource
    void theLockLastsThroughTheCallbacksOfARollback(Call call) {
        List<State> states = new ArrayList<>();
        Runnable failing = () -> {
            inThreeCallbacks(() -> states.add(state()));
            fail();
        };
        assertThrows(IllegalStateException.class, () -> call.sellAnd(failing));
        assertThat(states).containsExactly(State.HELD);
    }

    @ParameterizedTest
    @EnumSource
    void aCallbackCanTakeTheSameName(Call call) throws Exception {
        Runnable sellTwo = () -> {
            assertThat(Race.errorOf(() -> shop.plain(1, shop::sell))).isNull();
            assertThat(Race.errorOf(() -> shop.locked(1, shop::sell))).isNull();
        };
        call.sellAnd(() -> inThreeCallbacks(sellTwo));
        assertThat(database.sold()).isEqualTo(7);
    }

    @ParameterizedTest
    @EnumSource
    void aLossAfterTheCommitIsNotThrown(Call call) throws Exception {
        call.sellAnd(() -> inThreeCallbacks(() -> app.other().forceRelease(Race.NAME)));
        assertThat(database.sold()).isEqualTo(1);
    }

    @ParameterizedTest
    @EnumSource
    void aCallbackThatThrowsLeavesNoLockBehind(Call call) {
        assertThrows(IllegalStateException.class, () -> call.sellAnd(() -> inThreeCallbacks(CallbacksTest::fail)));
        assertThat(database.sold()).isEqualTo(1);
    }

    private static void fail() {
        throw new IllegalStateException("no paper for the invoice");
    }
}
