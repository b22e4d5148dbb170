package dev.fencelock.spring;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import dev.fencelock.Fencelock;
import dev.fencelock.LockInfo.State;
import dev.fencelock.LockLostException;
import dev.fencelock.RustLock;
import io.micrometer.context.ContextRegistry;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Random;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BiFunction;
import java.util.function.LongFunction;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.http.server.reactive.ReactorHttpHandlerAdapter;
import org.springframework.web.bind.annotation.ExceptionHandler;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;
import org.springframework.web.reactive.config.EnableWebFlux;
import org.springframework.web.server.adapter.WebHttpHandlerBuilder;
import reactor.core.Disposable;
import reactor.core.publisher.Flux;
import reactor.core.publisher.Hooks;
import reactor.core.publisher.Mono;
import reactor.core.scheduler.Schedulers;
import reactor.netty.DisposableServer;
import reactor.netty.http.client.HttpClient;
import reactor.netty.http.server.HttpServer;

/** Runs the recipe for WebFlux from its page, in a controller on Netty and with locks in Redis. */
class WebFluxTest {
    private static final String AROUND = String.join(
            "\n",
            "import dev.fencelock.*;",
            "import java.time.Duration;",
            "import java.util.function.*;",
            "import reactor.core.publisher.Mono;",
            "public class Orders implements BiFunction<Fencelock, LongFunction<Mono<Boolean>>, Mono<Boolean>> {",
            "    Fencelock client;",
            "    LongFunction<Mono<Boolean>> work;",
            "    Mono<Boolean> takeOneUnit(long token) { return work.apply(token); }",
            "    public Mono<Boolean> apply(Fencelock client, LongFunction<Mono<Boolean>> work) {",
            "        Orders orders = new Orders();",
            "        orders.client = client;",
            "        orders.work = work;",
            "        return orders.sell(1);",
            "    }",
            "    %s",
            "}");

    private static BiFunction<Fencelock, LongFunction<Mono<Boolean>>, Mono<Boolean>> recipe;

    private App app;
    private DisposableServer server;

    @EnableWebFlux
    @RestController
    static class Controller {
        volatile Mono<Boolean> sale;

        @GetMapping("/")
        Mono<String> sell() {
            return sale.map(String::valueOf);
        }

        @ExceptionHandler
        String lost(LockLostException error) {
            return "lost";
        }
    }

    @BeforeAll
    static void compile(@TempDir Path folder) throws Exception {
        recipe = compile(folder, "");
    }

    /** Compiles the recipe, with further arguments after the name of its lock. */
    private static BiFunction<Fencelock, LongFunction<Mono<Boolean>>, Mono<Boolean>> compile(
            Path folder, String options) throws Exception {
        String code = DocsTest.block(DocsTest.read("../../../core/docs/frameworks.md"));
        code = String.format(AROUND, Release.replace(code, "+ product", "+ product" + options));
        return (BiFunction) DocsTest.load(folder, code).getConstructor().newInstance();
    }

    @BeforeEach
    void start() {
        String url = Database.serverUrl("redis") + "?fl.request_timeout_ms=60000&fl.prefix=" + UUID.randomUUID();
        app = new App().beans(Controller.class).set("fencelock.url=" + url).start();
        // The recipe only waits for 5 s, which a busy machine may need to connect.
        app.bean(Fencelock.class).inspect(Race.NAME);
    }

    @AfterEach
    void stop() {
        if (server != null) {
            server.disposeNow(Duration.ofMinutes(1));
        }
        // Without Redis, the test is skipped before it has an application.
        if (app != null) {
            app.close();
        }
    }

    private Mono<Boolean> sell(LongFunction<Mono<Boolean>> work) {
        return recipe.apply(app.bean(Fencelock.class), work);
    }

    private void serve(Mono<Boolean> sale) {
        app.bean(Controller.class).sale = sale;
        server = HttpServer.create()
                .host("127.0.0.1")
                .handle(new ReactorHttpHandlerAdapter(
                        WebHttpHandlerBuilder.applicationContext(app.context()).build()))
                .bindNow();
    }

    private CompletableFuture<String> get() {
        return HttpClient.newConnection()
                .get()
                .uri("http://127.0.0.1:" + server.port())
                .responseContent()
                .aggregate()
                .asString()
                .toFuture();
    }

    private void awaitQueued(int waiters) {
        Race.await(
                waiters + " waiters",
                () -> app.other().inspect(Race.NAME).queue().size() == waiters);
    }

    private void awaitFree() {
        awaitQueued(0);
        Race.await("a free lock", () -> app.other().inspect(Race.NAME).state() == State.FREE);
    }

    @Test
    void g1_aDisconnectDuringBlockingWorkSellsTheUnitOnce() throws Exception {
        AtomicInteger stock = new AtomicInteger(1);
        AtomicInteger started = new AtomicInteger();
        AtomicInteger sold = new AtomicInteger();
        AtomicBoolean hasDisconnected = new AtomicBoolean();
        CompletableFuture<Void> mayWrite = new CompletableFuture<>();
        Mono<Boolean> work = Mono.fromCallable(() -> {
            int seen = stock.get();
            started.incrementAndGet();
            // Like a JDBC driver, this ignores interrupts.
            mayWrite.join();
            stock.set(0);
            sold.addAndGet(seen);
            return seen > 0;
        });
        // The retry is for a machine that stalls for the recipe's whole timeout.
        serve(sell(token -> work.subscribeOn(Schedulers.boundedElastic()))
                .retry(10)
                .doOnCancel(() -> hasDisconnected.set(true)));
        try {
            try (Socket browser = new Socket("127.0.0.1", server.port())) {
                browser.getOutputStream()
                        .write("GET / HTTP/1.1\r\nHost: shop\r\n\r\n".getBytes(StandardCharsets.US_ASCII));
                Race.await("the work", () -> started.get() == 1);
            }
            Race.await("the disconnect", hasDisconnected::get);
            CompletableFuture<String> reload = get();
            Race.await(
                    "the second request",
                    () -> started.get() == 2
                            || !app.other().inspect(Race.NAME).queue().isEmpty());
            mayWrite.complete(null);
            assertThat(reload.join()).isEqualTo("false");
            assertThat(sold).hasValue(1);
            awaitFree();
        } finally {
            mayWrite.complete(null);
        }
    }

    @Test
    void aLockThatTheServerHasLostFailsTheRequest() {
        serve(sell(token ->
                Mono.fromCallable(() -> app.other().forceRelease(Race.NAME)).subscribeOn(Schedulers.boundedElastic())));
        assertThat(get().join()).isEqualTo("lost");
    }

    @Test
    void g7_theLockEndsHoweverTheWorkEnds() {
        assertThat(sell(token -> Mono.just(true)).block()).isTrue();
        assertThat(sell(token -> Mono.empty()).block()).isNull();
        assertThatThrownBy(sell(token -> Mono.error(new ArithmeticException()))::block)
                .isInstanceOf(ArithmeticException.class);
        assertThat(app.other().inspect(Race.NAME).state()).isEqualTo(State.FREE);
    }

    @Test
    void g7_aCancelledRequestStopsWaiting() {
        AtomicBoolean hasRun = new AtomicBoolean();
        try (RustLock taken = app.other().acquire(Race.NAME)) {
            Disposable request =
                    sell(token -> Mono.just(hasRun.getAndSet(true))).retry().subscribe();
            awaitQueued(1);
            request.dispose();
            awaitQueued(0);
        }
        awaitFree();
        assertThat(hasRun).isFalse();
    }

    @Test
    void eachSubscriptionAcquiresAgain() {
        List<Long> tokens = new CopyOnWriteArrayList<>();
        Mono<Boolean> sale = sell(token -> {
            tokens.add(token);
            return tokens.size() < 3 ? Mono.error(new ArithmeticException()) : Mono.just(true);
        });
        assertThat(app.other().inspect(Race.NAME).state()).isEqualTo(State.FREE);
        assertThat(sale.retry(2).block()).isTrue();
        assertThat(tokens).hasSize(3).doesNotHaveDuplicates().isSorted();
    }

    @Test
    void g13_workThatOutlastsItsContextExcludesTheNextContext() {
        CompletableFuture<Boolean> work = new CompletableFuture<>();
        CompletableFuture<Void> started = new CompletableFuture<>();
        CompletableFuture<Boolean> first = sell(token -> {
                    started.complete(null);
                    return Mono.fromFuture(work);
                })
                .toFuture();
        Race.await("the work", started::isDone);
        String url = app.context().getEnvironment().getProperty("fencelock.url");
        app.context().close();
        try (App next = new App().set("fencelock.url=" + url).start()) {
            CompletableFuture<Boolean> second = recipe.apply(
                            next.bean(Fencelock.class), token -> Mono.just(work.isDone()))
                    .retry(10)
                    .toFuture();
            awaitQueued(1);
            work.complete(true);
            assertThat(first.join()).isTrue();
            assertThat(second.join()).isTrue();
        }
    }

    @Test
    @Tag("slow")
    void maxHoldFreesTheLockOfWorkThatHangs(@TempDir Path folder) throws Exception {
        CompletableFuture<Boolean> work = new CompletableFuture<>();
        CompletableFuture<Void> started = new CompletableFuture<>();
        CompletableFuture<Boolean> sale = compile(folder, ", LockOptions.defaults().maxHold(Duration.ofSeconds(2))")
                .apply(app.bean(Fencelock.class), token -> {
                    started.complete(null);
                    return Mono.fromFuture(work);
                })
                .toFuture();
        Race.await("the work", started::isDone);
        awaitFree();
        assertThat(sale).isNotDone();
        work.complete(true);
        assertThatThrownBy(sale::join).hasCauseInstanceOf(LockLostException.class);
    }

    @Test
    void theWorkKeepsTheContext() {
        Mono<Boolean> sale = sell(token -> Mono.deferContextual(context -> Mono.just(context.hasKey("login"))));
        assertThat(sale.contextWrite(context -> context.put("login", "ada")).block())
                .isTrue();
    }

    @Test
    void theWorkIsBuiltWithThePropagatedThreadLocals() throws Exception {
        ThreadLocal<String> tenant = new ThreadLocal<>();
        ContextRegistry.getInstance().registerThreadLocalAccessor("tenant", tenant);
        Hooks.enableAutomaticContextPropagation();
        try {
            Mono<Boolean> sale = sell(token -> Mono.just("acme".equals(tenant.get())));
            assertThat(sale.contextWrite(context -> context.put("tenant", "acme"))
                            .block())
                    .isTrue();
        } finally {
            Hooks.disableAutomaticContextPropagation();
            ContextRegistry.getInstance().removeThreadLocalAccessor("tenant");
        }
    }

    @Test
    @Tag("slow")
    void g7_randomTimeoutsLeaveTheLockFreeAndNoWorkOverlaps() {
        List<Throwable> dropped = new CopyOnWriteArrayList<>();
        AtomicInteger inside = new AtomicInteger();
        AtomicInteger most = new AtomicInteger();
        Hooks.onErrorDropped(dropped::add);
        try {
            Mono<Boolean> request = sell(token -> {
                most.accumulateAndGet(inside.incrementAndGet(), Math::max);
                return Mono.delay(Duration.ofMillis(1)).map(any -> inside.decrementAndGet() == 0);
            });
            Random random = new Random(1);
            // The range adapts to the machine, so that timeouts and grants keep racing.
            AtomicInteger longest = new AtomicInteger(10);
            Mono<Boolean> timeout = Mono.fromRunnable(() -> longest.updateAndGet(old -> Math.min(old + 1, 100)));
            long sold = Flux.range(0, 10_000)
                    .flatMap(any -> request.timeout(Duration.ofMillis(random.nextInt(longest.get())), timeout), 8)
                    .doOnNext(any -> longest.updateAndGet(old -> Math.max(old - 3, 1)))
                    .count()
                    .block();
            awaitFree();
            assertThat(sold).isBetween(1L, 9_999L);
            assertThat(most).hasValue(1);
            assertThat(dropped).isEmpty();
        } finally {
            Hooks.resetOnErrorDropped();
        }
    }
}
