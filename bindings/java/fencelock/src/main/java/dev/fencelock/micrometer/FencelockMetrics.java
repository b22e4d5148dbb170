package dev.fencelock.micrometer;

import dev.fencelock.Fencelock;
import dev.fencelock.Stats;
import dev.fencelock.Stats.Histogram;
import io.micrometer.core.instrument.Clock;
import io.micrometer.core.instrument.FunctionCounter;
import io.micrometer.core.instrument.FunctionTimer;
import io.micrometer.core.instrument.Gauge;
import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.Tags;
import io.micrometer.core.instrument.TimeGauge;
import io.micrometer.core.instrument.binder.MeterBinder;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;
import java.util.function.Supplier;
import java.util.function.ToDoubleFunction;
import java.util.stream.Collectors;

/**
 * Exports the stats of a client to Micrometer, by group of locks:
 *
 * <pre>{@code
 * new FencelockMetrics(client).bindTo(registry);
 * }</pre>
 *
 * <p>The meters of a new group appear when the registry next reads the gauge
 * {@code fencelock.groups}. All meters share one snapshot of the stats, so a value can be up to a
 * second old.
 */
public final class FencelockMetrics implements MeterBinder {
    /** The registry reads each value separately, and a snapshot copies the stats of all groups. */
    private static final long MAX_SNAPSHOT_AGE_NANOS = TimeUnit.SECONDS.toNanos(1);

    private final Supplier<List<Stats>> source;
    private final Clock clock;
    private Map<String, Stats> snapshot;
    private long snapshotTime;

    /**
     * Creates a binder for the stats of a client.
     *
     * @param client the client
     */
    public FencelockMetrics(Fencelock client) {
        this(client::stats, Clock.SYSTEM);
    }

    FencelockMetrics(Supplier<List<Stats>> source, Clock clock) {
        this.source = source;
        this.clock = clock;
    }

    @Override
    public void bindTo(MeterRegistry registry) {
        Set<String> groups = ConcurrentHashMap.newKeySet();
        Gauge.builder("fencelock.groups", () -> registerNewGroups(groups, registry))
                .description("Groups of locks that were used")
                .register(registry);
        registerNewGroups(groups, registry);
    }

    /** Registers the meters of new groups, and returns the number of all groups. */
    private int registerNewGroups(Set<String> groups, MeterRegistry registry) {
        for (Stats stats : takeSnapshot().values()) {
            boolean isFirst = groups.isEmpty();
            if (groups.add(stats.group())) {
                if (isFirst) {
                    registerClientMeters(stats, registry);
                }
                new GroupMeters(this, stats.group())
                        .register(registry, stats.waitTime().keySet());
            }
        }
        return groups.size();
    }

    /** Registers the meters whose values all groups share. */
    private void registerClientMeters(Stats stats, MeterRegistry registry) {
        Supplier<Stats> current = () -> recentSnapshot().get(stats.group());
        for (String protection : stats.unprotected().keySet()) {
            Supplier<Number> isOff = () -> current.get().unprotected().get(protection) ? 1 : 0;
            Gauge.builder("fencelock.unprotected", isOff)
                    .tag("protection", protection)
                    .register(registry);
        }
        ToDoubleFunction<FencelockMetrics> seconds =
                any -> current.get().pausedTime().toNanos() / 1e9;
        FunctionCounter.builder("fencelock.paused_time", this, seconds)
                .baseUnit("seconds")
                .register(registry);
    }

    private synchronized Map<String, Stats> takeSnapshot() {
        snapshot = source.get().stream().collect(Collectors.toMap(Stats::group, stats -> stats));
        snapshotTime = clock.monotonicTime();
        return snapshot;
    }

    private synchronized Map<String, Stats> recentSnapshot() {
        return clock.monotonicTime() - snapshotTime < MAX_SNAPSHOT_AGE_NANOS ? snapshot : takeSnapshot();
    }

    private record GroupMeters(FencelockMetrics metrics, String name) {
        void register(MeterRegistry registry, Set<String> outcomes) {
            gauge("fencelock.pending_requests", Stats::waiting, registry);
            gauge("fencelock.leases", Stats::held, registry);
            Supplier<Number> age = () -> currentStats().oldestLeaseAge().toNanos();
            TimeGauge.builder("fencelock.oldest_lease_age", age, TimeUnit.NANOSECONDS)
                    .tag("group", name)
                    .register(registry);
            counter("fencelock.lost", Tags.of("reason", "expired"), Stats::expired, registry);
            counter("fencelock.lost", Tags.of("reason", "revoked"), Stats::revoked, registry);
            counter("fencelock.renewal.failures", Tags.empty(), Stats::renewalFailures, registry);
            timer("fencelock.use_time", Tags.empty(), Stats::useTime, registry);
            for (String outcome : outcomes) {
                Tags tags = Tags.of("outcome", outcome);
                timer("fencelock.wait_time", tags, stats -> stats.waitTime().get(outcome), registry);
            }
        }

        private void gauge(String meter, ToDoubleFunction<Stats> read, MeterRegistry registry) {
            Gauge.builder(meter, () -> read.applyAsDouble(currentStats()))
                    .tag("group", name)
                    .register(registry);
        }

        private void counter(String meter, Tags tags, ToDoubleFunction<Stats> read, MeterRegistry registry) {
            FunctionCounter.builder(meter, metrics, any -> read.applyAsDouble(currentStats()))
                    .tags(tags.and("group", name))
                    .register(registry);
        }

        private void timer(String meter, Tags tags, Function<Stats, Histogram> read, MeterRegistry registry) {
            FunctionTimer.builder(
                            meter,
                            metrics,
                            any -> read.apply(currentStats()).count(),
                            any -> read.apply(currentStats()).sum().toNanos(),
                            TimeUnit.NANOSECONDS)
                    .tags(tags.and("group", name))
                    .register(registry);
        }

        private Stats currentStats() {
            return metrics.recentSnapshot().get(name);
        }
    }
}
