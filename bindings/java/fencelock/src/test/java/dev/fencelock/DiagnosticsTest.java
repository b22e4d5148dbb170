package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.fencelock.micrometer.FencelockMetrics;
import io.micrometer.core.instrument.simple.SimpleMeterRegistry;
import io.opentelemetry.api.trace.Span;
import io.opentelemetry.api.trace.SpanContext;
import io.opentelemetry.api.trace.TraceFlags;
import io.opentelemetry.api.trace.TraceState;
import io.opentelemetry.api.trace.Tracer;
import io.opentelemetry.context.Context;
import io.opentelemetry.context.Scope;
import io.opentelemetry.sdk.trace.ReadWriteSpan;
import io.opentelemetry.sdk.trace.ReadableSpan;
import io.opentelemetry.sdk.trace.SdkTracerProvider;
import io.opentelemetry.sdk.trace.SdkTracerProviderBuilder;
import io.opentelemetry.sdk.trace.SpanProcessor;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.time.Duration;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Stream;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.Arguments;
import org.junit.jupiter.params.provider.MethodSource;

/** Tests the errors, stats and traces of a lock. */
class DiagnosticsTest {
    private final Fencelock client = Fencelock.connect("memory:");

    /** OpenTelemetry only creates spans if it has a processor. */
    private static final class Processor implements SpanProcessor {
        @Override
        public void onStart(Context context, ReadWriteSpan span) {}

        @Override
        public boolean isStartRequired() {
            return true;
        }

        @Override
        public void onEnd(ReadableSpan span) {}

        @Override
        public boolean isEndRequired() {
            return false;
        }
    }

    private Thread background(Runnable work) {
        Thread thread = new Thread(work);
        thread.start();
        return thread;
    }

    private void awaitQueue(String name, int length) {
        while (client.inspect(name).queue().size() < length) {
            Thread.onSpinWait();
        }
    }

    @Test
    void aTimeoutNamesTheHolderAndTheQueuePosition() throws Exception {
        NamedLock lock = client.lock("product/123", LockOptions.defaults().metadata("nightly report"));
        RustLock held = lock.acquire();
        Thread waiting = background(() -> lock.acquire().close());
        awaitQueue("product/123", 1);
        LockTimeoutException[] error = new LockTimeoutException[1];
        background(() ->
                        error[0] = assertThrows(LockTimeoutException.class, () -> lock.acquire(Duration.ofMillis(100))))
                .join();
        assertTrue(error[0].getMessage().contains("held by \"nightly report\""), error[0].getMessage());
        assertEquals(held.token(), error[0].holder().token());
        assertEquals(1, error[0].ahead());
        held.close();
        waiting.join();
    }

    @Test
    void statsReachMicrometer() throws Exception {
        SimpleMeterRegistry registry = new SimpleMeterRegistry();
        new FencelockMetrics(client).bindTo(registry);
        try (RustLock held = client.acquire("orders/42")) {
            background(() -> assertTrue(client.lock("orders/42").tryAcquire().isEmpty()))
                    .join();
            assertEquals(1, client.stats().get(0).held());
            // Reading this gauge registers the meters of new groups.
            assertEquals(1, registry.get("fencelock.groups").gauge().value());
            assertEquals(
                    1,
                    registry.get("fencelock.leases")
                            .tag("group", "orders")
                            .gauge()
                            .value());
            Thread.sleep(20);
        }
        // Without this read, the other meters would keep their snapshot for a second.
        assertEquals(1, registry.get("fencelock.groups").gauge().value());
        assertEquals(0, registry.get("fencelock.leases").gauge().value());
        assertEquals(0, registry.get("fencelock.pending_requests").gauge().value());
        var failover = registry.get("fencelock.unprotected").tag("protection", "failover");
        assertEquals(0, failover.gauge().value());
        assertEquals(0, registry.get("fencelock.paused_time").functionCounter().count());
        assertEquals(
                0, registry.get("fencelock.renewal.failures").functionCounter().count());
        assertEquals(
                0,
                registry.get("fencelock.lost")
                        .tag("reason", "revoked")
                        .functionCounter()
                        .count());
        for (String outcome : new String[] {"acquired", "timeout"}) {
            var waits =
                    registry.get("fencelock.wait_time").tag("outcome", outcome).functionTimer();
            assertEquals(1, waits.count());
        }
        var uses = registry.get("fencelock.use_time").functionTimer();
        assertEquals(1, uses.count());
        assertTrue(uses.totalTime(TimeUnit.MILLISECONDS) >= 20);
    }

    @Test
    @Tag("slow")
    void aWaitersSpanLinksToTheHoldersTrace() throws Exception {
        SdkTracerProviderBuilder builder = SdkTracerProvider.builder().addSpanProcessor(new Processor());
        try (SdkTracerProvider provider = builder.build()) {
            Tracer tracer = provider.get("test");
            Span holder = tracer.spanBuilder("holder").startSpan();
            Span waiter = tracer.spanBuilder("waiter").startSpan();
            CountDownLatch held = new CountDownLatch(1);
            Thread holding = background(() -> {
                try (Scope scope = holder.makeCurrent();
                        RustLock lock = client.acquire("a")) {
                    held.countDown();
                    awaitQueue("a", 1);
                    Thread.sleep(100);
                } catch (InterruptedException e) {
                    throw new AssertionError(e);
                }
            });
            held.await();
            try (Scope scope = waiter.makeCurrent();
                    RustLock lock = client.acquire("a")) {
                String trace = client.inspect("a").holders().get(0).trace();
                assertTrue(trace.contains(waiter.getSpanContext().getTraceId()), trace);
            }
            holding.join();
            var links = ((ReadableSpan) waiter).toSpanData().getLinks();
            assertEquals(
                    holder.getSpanContext().getTraceId(),
                    links.get(0).getSpanContext().getTraceId());
        }
    }

    static Stream<Arguments> brokenTracers() {
        return Stream.of("getSpanContext", "addLink")
                .flatMap(method -> Stream.of(new IllegalStateException(), new NoSuchMethodError())
                        .map(error -> Arguments.of(method, error)));
    }

    @ParameterizedTest
    @MethodSource("brokenTracers")
    @Tag("slow")
    void aTracersErrorKeepsNoLeaseFromItsCaller(String brokenMethod, Throwable error) throws Exception {
        Span working = Span.wrap(
                SpanContext.create("a".repeat(32), "b".repeat(16), TraceFlags.getSampled(), TraceState.getDefault()));
        AtomicBoolean hasThrown = new AtomicBoolean();
        InvocationHandler handler = (self, method, arguments) -> {
            if (method.getName().equals(brokenMethod)) {
                hasThrown.set(true);
                throw error;
            }
            return method.isDefault()
                    ? InvocationHandler.invokeDefault(self, method, arguments)
                    : method.invoke(working, arguments);
        };
        Span broken = (Span) Proxy.newProxyInstance(Span.class.getClassLoader(), new Class<?>[] {Span.class}, handler);
        Support.Threads waiter = new Support.Threads();
        try (Scope scope = working.makeCurrent();
                RustLock holder = client.acquire("a")) {
            waiter.start(() -> {
                try (Scope own = broken.makeCurrent()) {
                    client.acquire("a").release();
                }
            });
            Support.awaitQueued(client, "a", 1);
            Thread.sleep(300); // the waiter looks up the holder's trace
        }
        waiter.join(Support.HANG_TIMEOUT);
        assertTrue(hasThrown.get());
        Support.awaitFree(client, "a");
    }

    @Test
    void guaranteesDescribeTheDeployment() {
        Guarantee reach = client.guarantees().get(0);
        assertEquals("reach safe", reach.subject() + " " + reach.safety());
        assertNull(reach.remedy());
    }
}
