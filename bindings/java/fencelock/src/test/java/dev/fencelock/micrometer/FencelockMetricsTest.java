package dev.fencelock.micrometer;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import dev.fencelock.Fencelock;
import dev.fencelock.RustLock;
import dev.fencelock.Stats;
import io.micrometer.core.instrument.Gauge;
import io.micrometer.core.instrument.MockClock;
import io.micrometer.core.instrument.TimeGauge;
import io.micrometer.core.instrument.simple.SimpleMeterRegistry;
import java.util.List;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Tests the cost of a scrape, and the age of its values. */
class FencelockMetricsTest {
    private final Fencelock client = Fencelock.connect("memory:");
    private final MockClock clock = new MockClock();
    private final SimpleMeterRegistry registry = new SimpleMeterRegistry();
    private int copiedGroups;

    private List<Stats> countedStats() {
        List<Stats> stats = client.stats();
        copiedGroups += stats.size();
        return stats;
    }

    @AfterEach
    void close() {
        client.close();
    }

    @ParameterizedTest
    @ValueSource(ints = {1, 20})
    void aScrapeCopiesEachGroupTwiceAtMost(int groups) {
        for (int group = 0; group < groups; group++) {
            client.acquire("kind" + group + "/7").close();
        }
        new FencelockMetrics(this::countedStats, clock).bindTo(registry);
        clock.addSeconds(15);
        copiedGroups = 0;
        registry.forEachMeter(meter -> meter.measure().forEach(value -> value.getValue()));
        assertEquals(groups, registry.get("fencelock.use_time").meters().size());
        assertTrue(copiedGroups >= groups && copiedGroups <= 2 * groups, copiedGroups + " copies");
    }

    @Test
    void theAgeOfTheOldestLeaseRisesUntilItsRelease() {
        RustLock held = client.acquire("orders/42");
        new FencelockMetrics(client::stats, clock).bindTo(registry);
        TimeGauge age = registry.get("fencelock.oldest_lease_age")
                .tag("group", "orders")
                .timeGauge();
        long before = client.stats().getFirst().oldestLeaseAge().toNanos();
        clock.addSeconds(1);
        long shown = Math.round(age.value() * 1e9);
        long after = client.stats().getFirst().oldestLeaseAge().toNanos();
        assertTrue(before > 0 && before <= shown && shown <= after, before + " " + shown + " " + after);
        held.close();
        clock.addSeconds(1);
        assertEquals(0, age.value());
    }

    @Test
    void aValueIsASecondOldAtMost() {
        RustLock held = client.acquire("orders/42");
        new FencelockMetrics(client::stats, clock).bindTo(registry);
        Gauge leases = registry.get("fencelock.leases").gauge();
        assertEquals(1, leases.value());
        held.close();
        clock.addSeconds(1);
        assertEquals(0, leases.value());
    }
}
