package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.fencelock.LockInfo;
import dev.fencelock.LockTimeoutException;
import dev.fencelock.RustLock;
import dev.fencelock.UnfencedException;
import dev.fencelock.UnsupportedException;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import org.aspectj.lang.ProceedingJoinPoint;
import org.aspectj.lang.annotation.Around;
import org.aspectj.lang.annotation.Aspect;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.springframework.cache.CacheManager;
import org.springframework.cache.annotation.Cacheable;
import org.springframework.cache.annotation.EnableCaching;
import org.springframework.cache.concurrent.ConcurrentMapCacheManager;
import org.springframework.context.annotation.Bean;
import org.springframework.core.Ordered;
import org.springframework.core.annotation.Order;
import org.springframework.retry.annotation.Backoff;
import org.springframework.retry.annotation.EnableRetry;
import org.springframework.retry.annotation.Recover;
import org.springframework.retry.annotation.Retryable;
import org.springframework.scheduling.annotation.Async;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** The place of the lock among the other advice of a method. */
@NeedsPostgresql
class AdviceOrderTest {
    private static final String INNERMOST = "fencelock.order=" + Ordered.LOWEST_PRECEDENCE;

    private static Database database;

    @EnableRetry
    @EnableCaching
    @EnableTransactionManagement
    static class Advice {
        @Bean
        CacheManager caches() {
            return new ConcurrentMapCacheManager();
        }
    }

    static class Service {
        @Retryable(value = LockTimeoutException.class, backoff = @Backoff(1))
        @Locked(value = Race.NAME, timeout = "0s", fence = true)
        @Transactional
        public String buy() {
            return "sold";
        }

        @Recover
        public String busy(LockTimeoutException error) {
            return "busy";
        }

        @Cacheable("price")
        @Locked(value = Race.NAME, timeout = "0s")
        public int price() {
            return 5;
        }

        @Locked("#{T(dev.fencelock.spring.AdviceOrderTest).place()}")
        @Transactional
        public List<String> place() {
            return App.held();
        }

        @Async
        @Locked(Race.NAME)
        @Transactional
        public CompletableFuture<String> endless() {
            return new CompletableFuture<>();
        }
    }

    /** The lock's advice evaluates this as the name. */
    public static String place() {
        return TransactionSynchronizationManager.isActualTransactionActive() ? "inside" : "outside";
    }

    @BeforeAll
    static void create() {
        database = new Database("postgresql");
    }

    @AfterAll
    static void drop() {
        database.close();
    }

    private static App start(Database on, String... properties) {
        return new App(on)
                .beans(Advice.class, Service.class, Shop.class)
                .set(properties)
                .start();
    }

    @Test
    void byDefaultTheLockIsInsideRetryAndOutsideTheCacheAndTheTransaction() {
        try (App app = start(database)) {
            Service service = app.bean(Service.class);
            assertThat(service.place()).containsExactly("outside");
            service.price();
            try (RustLock taken = app.other().acquire(Race.NAME)) {
                assertThatThrownBy(service::price).isInstanceOf(LockTimeoutException.class);
                assertThat(service.buy()).isEqualTo("busy");
            }
        }
    }

    @Test
    void withTheLastOrderRetrySeesTheTimeoutAndACacheHitDoesNotWait() {
        try (App app = start(database, INNERMOST)) {
            Service service = app.bean(Service.class);
            service.price();
            try (RustLock taken = app.other().acquire(Race.NAME)) {
                assertThat(service.buy()).isEqualTo("busy");
                assertThat(service.price()).isEqualTo(5);
            }
        }
    }

    @ParameterizedTest
    @MethodSource("dev.fencelock.spring.Database#kinds")
    void g11_aLockInsideTheTransactionIsFencedAndHeldUntilTheCommit(String kind) throws Exception {
        try (Database own = new Database(kind);
                App app = start(own, INNERMOST)) {
            assertThat(app.bean(Service.class).place()).containsExactly("inside");

            Shop shop = app.bean(Shop.class);
            assertThat(statesAroundTheCommit(app)).containsExactly(LockInfo.State.HELD, LockInfo.State.HELD);
            Race race = Race.run(app, own, () -> shop.locked(1, shop::sell), () -> shop.locked(1, shop::sell));
            assertThat(race.b).isNull();
            assertThat(own.sold()).as("%s", race).isEqualTo(1);

            // A wait for this future would keep the transaction open.
            assertThatThrownBy(app.bean(Service.class).endless()::get).hasCauseInstanceOf(UnfencedException.class);
        }
    }

    /** Runs each method on another thread, as a circuit breaker with a thread pool does. */
    @Aspect
    @Order(0)
    static class OtherThread {
        @Around("execution(* dev.fencelock.spring.Shop.lockedWithoutTransaction(..))")
        public Object move(ProceedingJoinPoint call) throws Throwable {
            Throwable error = Race.spawn(call::proceed).join();
            if (error != null) {
                throw error;
            }
            return null;
        }
    }

    @Test
    void g11_anAspectThatLeavesTheLocksThreadIsRejected() throws Exception {
        database.reset(1);
        try (App app = new App(database)
                .beans(Shop.class, OtherThread.class)
                .set("fencelock.order=-1")
                .start()) {
            Shop shop = app.bean(Shop.class);
            assertThatThrownBy(() -> shop.lockedWithoutTransaction(1, shop::sell))
                    .isInstanceOf(UnsupportedException.class)
                    .hasMessageContaining("Give that aspect an @Order");
            assertThat(database.sold()).isZero();
        }
        try (App app = new App(database).beans(Shop.class, OtherThread.class).start()) {
            Shop shop = app.bean(Shop.class);
            shop.lockedWithoutTransaction(1, shop::sell);
            assertThat(database.sold()).isEqualTo(1);
        }
    }

    private static List<LockInfo.State> statesAroundTheCommit(App app) throws Exception {
        List<LockInfo.State> states = new ArrayList<>();
        TransactionSynchronization callback = new TransactionSynchronization() {
            @Override
            public void beforeCompletion() {
                states.add(app.other().inspect(Race.NAME).state());
            }

            @Override
            public void afterCommit() {
                beforeCompletion();
            }
        };
        Callable<Integer> body = () -> {
            TransactionSynchronizationManager.registerSynchronization(callback);
            return app.bean(Shop.class).sell();
        };
        app.bean(Shop.class).locked(1, body);
        return states;
    }
}
