package dev.fencelock.spring;

import static dev.fencelock.spring.LockedMistakesTest.failureOf;
import static org.assertj.core.api.Assertions.assertThat;

import dev.fencelock.Fencelock;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import org.aopalliance.intercept.MethodInterceptor;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.aop.Advisor;
import org.springframework.aop.framework.autoproxy.DefaultAdvisorAutoProxyCreator;
import org.springframework.aop.support.NameMatchMethodPointcutAdvisor;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.cache.CacheManager;
import org.springframework.cache.annotation.CachePut;
import org.springframework.cache.annotation.EnableCaching;
import org.springframework.cache.concurrent.ConcurrentMapCacheManager;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Scope;
import org.springframework.scheduling.annotation.Async;
import org.springframework.scheduling.annotation.EnableAsync;
import org.springframework.transaction.annotation.Isolation;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.annotation.Transactional;

/** A second proxy creator, such as Shiro's, wraps Spring's proxy and repeats its advice. */
class SecondProxyTest {
    @EnableAsync
    static class Threads {}

    static class Security {
        final List<Thread> checked = new CopyOnWriteArrayList<>();

        @Bean
        static DefaultAdvisorAutoProxyCreator secondCreator() {
            DefaultAdvisorAutoProxyCreator creator = new DefaultAdvisorAutoProxyCreator();
            creator.setProxyTargetClass(true);
            return creator;
        }

        @Bean
        Advisor permissions() {
            NameMatchMethodPointcutAdvisor advisor = new NameMatchMethodPointcutAdvisor((MethodInterceptor) call -> {
                checked.add(Thread.currentThread());
                return call.proceed();
            });
            advisor.setMappedName("refresh");
            return advisor;
        }
    }

    static class Counting {
        @Autowired
        Fencelock client;

        @Locked("job")
        public int holds() {
            return client.lock("job").holdCount();
        }
    }

    static class Refresher {
        @Async
        @Locked(value = "job", skipIfLocked = true, minHold = "1m")
        public CompletableFuture<List<String>> refresh() {
            return CompletableFuture.completedFuture(App.held());
        }
    }

    static class Sales {
        @Locked(value = "job", fence = true, timeout = "0s")
        @Transactional(propagation = Propagation.REQUIRES_NEW)
        public <T> T inNewTransaction(Callable<T> body) throws Exception {
            return body.call();
        }

        @Async
        @Locked(value = "later", fence = true)
        @Transactional(isolation = Isolation.REPEATABLE_READ)
        public CompletableFuture<List<String>> withSnapshot() {
            return CompletableFuture.completedFuture(App.held());
        }
    }

    private static App withAsync(App app, boolean isAsyncFirst) {
        return isAsyncFirst ? app.beans(Threads.class, Security.class) : app.beans(Security.class, Threads.class);
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void anAsyncMethodDoesNotSkipBecauseOfItself(boolean isAsyncFirst) throws Exception {
        try (App app = withAsync(new App(), isAsyncFirst).beans(Refresher.class).start()) {
            assertThat(app.bean(Refresher.class).refresh().get()).containsExactly("job");
            assertThat(app.bean(Refresher.class).refresh().get()).isNull();
            assertThat(app.bean(Security.class).checked).isNotEmpty();
            if (isAsyncFirst) {
                assertThat(app.bean(Security.class).checked).contains(Thread.currentThread());
            }
        }
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void aFencedMethodBeginsOneTransactionUnderItsLock(boolean isAsyncFirst) throws Exception {
        try (Database database = new Database("postgresql");
                App app = withAsync(new App(database), isAsyncFirst)
                        .beans(Sales.class)
                        .start()) {
            Sales sales = app.bean(Sales.class);
            assertThat(sales.inNewTransaction(App::held)).containsExactly("job");
            assertThat(sales.withSnapshot().get()).containsExactly("later");
            assertThat(database.fences()).isEqualTo(2);
        }
    }

    /** Shiro's starter adds a creator that proxies interfaces, and Spring's proxy has some. */
    @ParameterizedTest
    @ValueSource(classes = {Counting.class, Circular.class, Prototype.class})
    void aBeanKeepsItsClassAndLocksOnce(Class<? extends Counting> type) {
        try (App app = new App()
                .beans(type, DefaultAdvisorAutoProxyCreator.class)
                .set("spring.main.allow-circular-references=true")
                .start()) {
            assertThat(app.bean(type).holds()).isEqualTo(1);
        }
    }

    static class Circular extends Counting {
        @Autowired
        Circular self;
    }

    @Scope("prototype")
    static class Prototype extends Counting {}

    @EnableCaching
    static class Prices {
        @Bean
        static CacheManager caches() {
            return new ConcurrentMapCacheManager();
        }

        static final List<List<String>> HELD_AT_PUT = new ArrayList<>();

        public static boolean record() {
            return !HELD_AT_PUT.add(App.held());
        }

        @Locked("price")
        @CachePut(value = "prices", unless = "T(dev.fencelock.spring.SecondProxyTest$Prices).record()")
        public int update() {
            return 5;
        }
    }

    @Test
    void aCacheIsOnlyWrittenUnderTheLock() {
        try (App app = new App().beans(Security.class, Prices.class).start()) {
            app.bean(Prices.class).update();
            assertThat(Prices.HELD_AT_PUT).isNotEmpty().allMatch(names -> names.contains("price"));
        }
    }

    static class Frozen {
        @Bean
        static DefaultAdvisorAutoProxyCreator secondCreator() {
            DefaultAdvisorAutoProxyCreator creator = Security.secondCreator();
            creator.setFrozen(true);
            return creator;
        }
    }

    @Test
    void aFrozenSecondProxyStopsTheStart() {
        assertThat(failureOf(new App().beans(Frozen.class, Counting.class))).contains("Remove setFrozen(true)");
    }
}
