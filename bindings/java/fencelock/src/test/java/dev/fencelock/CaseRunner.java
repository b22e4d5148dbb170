package dev.fencelock;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;

import java.math.BigDecimal;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import tools.jackson.databind.JsonNode;

/** The state of one conformance case, and the steps that change it. */
final class CaseRunner implements AutoCloseable {
    @FunctionalInterface
    private interface Step {
        void execute(CaseRunner runner, JsonNode step) throws Exception;
    }

    private static final Map<String, Step> STEPS = new HashMap<>();

    static {
        STEPS.put("connect", CaseRunner::connect);
        STEPS.put("close", (w, s) -> w.client(s).close());
        STEPS.put("force_close", (w, s) -> w.client(s).forceClose());
        STEPS.put("lock", CaseRunner::lock);
        STEPS.put("lock_all", CaseRunner::lockAll);
        STEPS.put("acquire", CaseRunner::acquire);
        STEPS.put("try_acquire", CaseRunner::tryAcquire);
        STEPS.put("start_acquire", CaseRunner::startAcquire);
        STEPS.put("await_acquire", CaseRunner::awaitAcquire);
        STEPS.put("cancel_acquire", CaseRunner::cancelAcquire);
        STEPS.put("release", (w, s) -> w.lease(s).release());
        STEPS.put("drop", (w, s) -> fail("Java can't drop a lease"));
        STEPS.put("renew", (w, s) -> w.lease(s).renew());
        STEPS.put("detach", (w, s) -> w.detached.put(alias(s), w.lease(s).detach()));
        STEPS.put("resume", CaseRunner::resume);
        STEPS.put("check", (w, s) -> w.lease(s).check());
        STEPS.put("held", (w, s) -> expect(s, w.lease(s).isHeld()));
        STEPS.put("is_lost", (w, s) -> expect(s, w.lease(s).isLost()));
        STEPS.put("wait_lost", CaseRunner::waitLost);
        STEPS.put("remaining", CaseRunner::remaining);
        STEPS.put("token", CaseRunner::token);
        STEPS.put("tokens", CaseRunner::tokens);
        STEPS.put("inspect", CaseRunner::inspect);
        STEPS.put("wait_until", CaseRunner::waitUntil);
        STEPS.put("list", CaseRunner::list);
        STEPS.put("force_release", CaseRunner::forceRelease);
        STEPS.put("sleep", (w, s) -> Thread.sleep(time(s.get("ms")).toMillis()));
        STEPS.put("stopwatch", (w, s) -> w.stopwatches.put(alias(s), System.nanoTime()));
        STEPS.put("elapsed", CaseRunner::elapsed);
        STEPS.put("redis", CaseRunner::redis);
    }

    private final String url;
    private final String prefix;
    private final Map<String, Fencelock> clients = new HashMap<>();
    private final List<Fencelock> allClients = new ArrayList<>();
    private final Map<String, NamedLock> locks = new HashMap<>();
    private final Map<String, RustLock> leases = new HashMap<>();
    private final Map<String, String> detached = new HashMap<>();
    private final Map<String, Long> tokens = new HashMap<>();
    private final Map<String, CompletableFuture<RustLock>> waiting = new HashMap<>();
    private final Map<String, Long> stopwatches = new HashMap<>();

    CaseRunner(String backend, Path directory) {
        prefix = "conformance-" + UUID.randomUUID() + ":";
        url = backend.equals("redis")
                ? Support.withQuery(Support.server("redis"), "fl.prefix=" + prefix)
                : Support.url(backend, directory);
    }

    @Override
    public void close() {
        allClients.forEach(Fencelock::forceClose);
    }

    /** Executes a step and checks its outcome. */
    void runStep(JsonNode step) throws Exception {
        try {
            STEPS.get(step.get("do").asString()).execute(this, step);
        } catch (FencelockException error) {
            if (!step.has("error")) {
                throw error;
            }
            assertError(step, error);
            return;
        }
        assertTrue(!step.has("error"), "the step should have failed");
    }

    private Fencelock client(JsonNode step) {
        return clients.get(step.get("client").asString());
    }

    private RustLock lease(JsonNode step) {
        return leases.get(step.get("lease").asString());
    }

    private static String alias(JsonNode step) {
        return step.get("as").asString();
    }

    // Times.

    static final Duration MAX_DURATION = Duration.ofSeconds(Long.MAX_VALUE, 999_999_999);

    private static Duration time(JsonNode millis) {
        if (millis.isString()) {
            assertEquals("max", millis.asString(), "Java has no such duration");
            return MAX_DURATION;
        }
        BigDecimal nanos = millis.decimalValue().movePointRight(6);
        BigDecimal[] parts = nanos.divideAndRemainder(BigDecimal.valueOf(1_000_000_000));
        return Duration.ofSeconds(parts[0].longValueExact(), parts[1].longValueExact());
    }

    private static Duration optionalTime(JsonNode step, String key) {
        return step.hasNonNull(key) ? time(step.get(key)) : null;
    }

    private static void assertBetween(Duration actual, JsonNode min, JsonNode max) {
        assertTrue(
                actual.compareTo(time(min)) >= 0 && actual.compareTo(time(max)) <= 0,
                () -> actual + " is not " + min + " to " + max + " ms");
    }

    // Steps.

    private void connect(JsonNode step) {
        ClientOptions options = ClientOptions.defaults();
        if (step.has("connect_timeout_ms")) {
            options = options.connectTimeout(time(step.get("connect_timeout_ms")));
        }
        if (step.has("request_timeout_ms")) {
            options = options.requestTimeout(time(step.get("request_timeout_ms")));
        }
        if (step.has("prefix")) {
            options = options.prefix(step.get("prefix").asString());
        }
        if (step.has("collection")) {
            options = options.collection(step.get("collection").asString());
        }
        if (step.has("root")) {
            options = options.root(step.get("root").asString());
        }
        if (step.has("node_layout")) {
            options = options.nodeLayout(step.get("node_layout").asString());
        }
        Fencelock client;
        if (step.has("url") && step.get("url").isNull()) {
            client = Fencelock.connect(options);
        } else {
            String target = step.has("url") ? step.get("url").asString() : url;
            if (step.has("query")) {
                target = Support.withQuery(target, step.get("query").asString());
            }
            if (step.has("credentials")) {
                target = target.replaceFirst(
                        "://", "://" + step.get("credentials").asString() + "@");
            }
            client = Fencelock.connect(target, options);
        }
        allClients.add(client);
        clients.put(alias(step), client);
    }

    private static LockOptions lockOptions(JsonNode step) {
        LockOptions options = LockOptions.defaults();
        for (JsonNode key : step.get("options")) {
            JsonNode value = step.get(key.asString());
            options = switch (key.asString()) {
                case "timeout_ms" -> options.timeout(optionalTime(step, "timeout_ms"));
                case "ttl_ms" -> options.ttl(time(value));
                case "renew" -> options.renew(value.asBoolean());
                case "max_hold_ms" -> options.maxHold(time(value));
                case "min_hold_ms" -> options.minHold(time(value));
                case "limit" -> options.limit(value.asInt());
                case "shared" -> value.asBoolean() ? options.shared() : options;
                case "fair" -> options.fair(value.asBoolean());
                case "metadata" -> options.metadata(value.asString());
                case "group" -> options.group(value.asString());
                default -> throw new AssertionError("unknown option " + key);
            };
        }
        return options;
    }

    private void lock(JsonNode step) {
        locks.put(alias(step), client(step).lock(step.get("name").asString(), lockOptions(step)));
    }

    private void lockAll(JsonNode step) {
        locks.put(alias(step), client(step).lockAll(texts(step.get("names")), lockOptions(step)));
    }

    private static List<String> texts(JsonNode array) {
        List<String> texts = new ArrayList<>();
        array.forEach(text -> texts.add(text.asString()));
        return texts;
    }

    private void storeLease(String name, RustLock lease) {
        tokens.put(name, lease.token());
        leases.put(name, lease);
    }

    private void acquire(JsonNode step) {
        NamedLock lock = locks.get(step.get("lock").asString());
        Duration limit = optionalTime(step, "timeout_ms");
        storeLease(alias(step), limit == null ? lock.acquire() : lock.acquire(limit));
    }

    private void resume(JsonNode step) {
        String text = step.has("text")
                ? step.get("text").asString()
                : detached.get(step.get("detached").asString());
        storeLease(alias(step), client(step).resume(text));
    }

    private void tryAcquire(JsonNode step) {
        Optional<RustLock> lease = locks.get(step.get("lock").asString()).tryAcquire();
        lease.ifPresent(actual -> storeLease(alias(step), actual));
        expect(step, lease.isPresent());
    }

    private void startAcquire(JsonNode step) {
        NamedLock lock = locks.get(step.get("lock").asString());
        Duration limit = optionalTime(step, "timeout_ms");
        waiting.put(alias(step), limit == null ? lock.acquireAsync() : lock.acquireAsync(limit));
    }

    private void awaitAcquire(JsonNode step) throws Exception {
        String name = step.get("lease").asString();
        try {
            storeLease(name, waiting.remove(name).get());
        } catch (ExecutionException e) {
            throw e.getCause() instanceof FencelockException own ? own : e;
        }
    }

    private void cancelAcquire(JsonNode step) {
        assertTrue(waiting.remove(step.get("lease").asString()).cancel(true), "the acquire had already ended");
    }

    private void waitLost(JsonNode step) throws Exception {
        Duration limit = step.has("within_ms") ? time(step.get("within_ms")) : Support.HANG_TIMEOUT;
        boolean lost;
        try {
            lease(step).lost().get(limit.toNanos(), TimeUnit.NANOSECONDS);
            lost = true;
        } catch (TimeoutException | CancellationException e) {
            lost = false;
        }
        expect(step, lost);
    }

    private void remaining(JsonNode step) {
        assertBetween(lease(step).remaining(), step.get("at_least_ms"), step.get("at_most_ms"));
    }

    private void token(JsonNode step) {
        long own = tokens.get(step.get("lease").asString());
        for (JsonNode other : step.get("greater_than")) {
            assertTrue(Long.compareUnsigned(own, tokens.get(other.asString())) > 0, other.asString());
        }
    }

    private void tokens(JsonNode step) {
        Map<String, Long> actual = lease(step).tokens();
        assertEquals(texts(step.get("names")), List.copyOf(actual.keySet()));
    }

    private LockInfo inspectName(JsonNode step) {
        String name = step.get("name").asString();
        LockInfo info = client(step).inspect(name);
        assertEquals(name, info.name());
        return info;
    }

    private void inspect(JsonNode step) {
        assertInfo(step.path("shows"), inspectName(step));
    }

    private void waitUntil(JsonNode step) throws Exception {
        long start = System.nanoTime();
        while (true) {
            LockInfo info = inspectName(step);
            try {
                assertInfo(step.get("shows"), info);
                return;
            } catch (AssertionError e) {
                if (Support.since(start).compareTo(Support.HANG_TIMEOUT) > 0) {
                    throw e;
                }
            }
            Thread.sleep(5);
        }
    }

    private void list(JsonNode step) {
        Comparator<String> byBytes = (a, b) ->
                Arrays.compareUnsigned(a.getBytes(StandardCharsets.UTF_8), b.getBytes(StandardCharsets.UTF_8));
        List<String> actual =
                client(step).list().stream().map(LockInfo::name).sorted(byBytes).toList();
        assertEquals(texts(step.path("names")), actual);
    }

    private void forceRelease(JsonNode step) {
        String name = step.get("name").asString();
        JsonNode token = step.get("token");
        if (token == null) {
            expect(step, client(step).forceRelease(name));
        } else {
            expect(step, client(step).forceRelease(name, tokens.getOrDefault(token.asString(), token.asLong(0))));
        }
    }

    private void elapsed(JsonNode step) {
        Duration actual = Support.since(stopwatches.get(step.get("since").asString()));
        assertBetween(actual, step.get("at_least_ms"), step.get("at_most_ms"));
    }

    private void redis(JsonNode step) throws Exception {
        List<String> words = new ArrayList<>();
        words.add(step.get("command").asString());
        words.add(prefix + step.get("name").asString());
        step.get("arguments").forEach(word -> words.add(word.asString()));
        RedisServer.command(Support.server("redis"), words.toArray(String[]::new));
    }

    // Checks.

    private static void expect(JsonNode step, boolean actual) {
        if (!step.has("error")) {
            assertEquals(step.get("expect").asBoolean(), actual);
        }
    }

    private static void assertError(JsonNode step, FencelockException error) {
        assertEquals(step.get("error").asString(), error.code(), error.getMessage());
        for (JsonNode part : step.path("says")) {
            assertTrue(error.getMessage().contains(part.asString()), error.getMessage());
        }
        for (JsonNode part : step.path("hides")) {
            for (Throwable shown = error; shown != null; shown = shown.getCause()) {
                assertTrue(!shown.toString().contains(part.asString()), "the error shows a secret");
            }
        }
    }

    private void assertInfo(JsonNode shows, LockInfo info) {
        shows.properties().forEach(entry -> assertInfo(entry.getKey(), entry.getValue(), info));
    }

    private void assertInfo(String key, JsonNode expected, LockInfo info) {
        List<LockInfo.Waiter> queue = info.queue();
        switch (key) {
            case "state" ->
                assertEquals(expected.asString(), info.state().name().toLowerCase());
            case "owner" -> {
                if (expected.isNull()) {
                    assertNull(info.owner());
                } else if (expected.asString().equals("id")) {
                    assertTrue(info.owner().matches("[0-9a-f]{32}"), info.owner());
                } else {
                    assertEquals(expected.asString(), info.owner());
                }
            }
            case "token" -> assertEquals(expected.isNull() ? null : tokens.get(expected.asString()), info.token());
            case "metadata" -> assertEquals(expected.isNull() ? null : expected.asString(), info.metadata());
            case "metadata_says" -> {
                for (JsonNode part : expected) {
                    assertTrue(info.metadata().contains(part.asString()), info.metadata());
                }
            }
            case "held_ms" -> assertTime(expected, info.held());
            case "ttl_left_ms" -> assertTime(expected, info.ttlLeft());
            case "holders" ->
                assertEquals(
                        texts(expected).stream().map(tokens::get).toList(),
                        info.holders().stream().map(LockInfo.Holder::token).toList());
            case "limits" -> {
                List<Integer> limits = new ArrayList<>();
                expected.forEach(limit -> limits.add(limit.isNull() ? null : limit.asInt()));
                assertEquals(
                        limits,
                        info.holders().stream().map(LockInfo.Holder::limit).toList());
            }
            case "queue_length" -> assertEquals(expected.asInt(), queue.size());
            case "queue_metadata" -> {
                assertEquals(
                        texts(expected),
                        queue.stream().map(LockInfo.Waiter::metadata).toList());
            }
            case "queue_owners" -> {
                assertEquals("ids", expected.asString());
                Set<String> owners = new HashSet<>();
                owners.add(info.owner());
                queue.forEach(waiter -> owners.add(waiter.owner()));
                assertEquals(queue.size() + 1, owners.size());
                assertTrue(owners.stream().allMatch(owner -> owner.matches("[0-9a-f]{32}")));
            }
            case "queue_waiting_ms" -> queue.forEach(waiter -> assertTime(expected, waiter.waiting()));
            default -> fail("unknown key " + key);
        }
    }

    private static void assertTime(JsonNode expected, Duration actual) {
        if (expected.isNull()) {
            assertNull(actual);
        } else {
            assertTrue(actual != null, "the time is missing");
            assertBetween(actual, expected.get(0), expected.get(1));
        }
    }
}
