"""Tests the errors, stats and traces of a lock."""

import asyncio
import sys
import threading
import time
import types

import pytest
import redis
from opentelemetry import trace
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from prometheus_client import CollectorRegistry, Gauge, generate_latest
from prometheus_client.parser import text_string_to_metric_families

import fencelock
import fencelock.opentelemetry
import fencelock.prometheus
from support import RedisServer, wait_until


def test_a_timeout_names_the_holder_and_the_queue_position() -> None:
    with fencelock.connect("memory:") as client:
        lock = client.lock("product/123", metadata="nightly report")
        with lock as lease:
            waiting = threading.Thread(target=lambda: lock.acquire(timeout=60).release())
            waiting.start()
            wait_until(lambda: len(client.inspect("product/123").queue) == 1)
            with pytest.raises(fencelock.LockTimeout, match='held by "nightly report"') as error:
                lock.acquire(timeout=0.1)
            assert error.value.holder is not None
            assert error.value.holder.owner == lease.owner
            assert error.value.ahead == 1
        waiting.join()


@pytest.mark.parametrize("auto_describe", [True, False])
def test_a_prometheus_registry_adds_up_its_clients_also_closed_ones(auto_describe: bool) -> None:
    registry = CollectorRegistry(auto_describe)
    for starts in 1, 2, 3:
        with fencelock.connect("memory:") as client, client.lock("orders/42"):
            for _ in range(2):
                fencelock.prometheus.register(client, registry)
            client.lock(f"own{starts}/1").acquire().release()
            assert registry.get_sample_value("fencelock_leases", {"group": "orders"}) == 1
        lines = generate_latest(registry).decode().splitlines()
        read = dict(line.rsplit(" ", 1) for line in lines)
        assert len(read) == len(lines), "a series appears twice"
        for series in 'count{group="orders"}', 'bucket{group="orders",le="+Inf"}':
            assert float(read[f"fencelock_use_time_seconds_{series}"]) == starts
        assert float(read['fencelock_use_time_seconds_count{group="own1"}']) == 1


@pytest.mark.parametrize("auto_describe", [True, False])
def test_an_emptied_registry_starts_a_new_sum(auto_describe: bool) -> None:
    registry = CollectorRegistry(auto_describe)
    uses = "fencelock_use_time_seconds_count", {"group": "orders"}
    for _ in range(2):
        for clients in 1, 2:
            with fencelock.connect("memory:") as client, client.lock("orders/42"):
                fencelock.prometheus.register(client, registry)
            assert registry.get_sample_value(*uses) == clients
        # prometheus-client has no public list of collectors, so test suites use this one.
        for collector in list(registry._collector_to_names):
            registry.unregister(collector)


def test_another_metric_with_one_of_the_names_is_an_error() -> None:
    registry = CollectorRegistry()
    Gauge("fencelock_leases", "The application's own", registry=registry)
    with fencelock.connect("memory:") as client, pytest.raises(ValueError, match="Duplicate"):
        fencelock.prometheus.register(client, registry)


def test_a_client_can_register_during_a_scrape(monkeypatch: pytest.MonkeyPatch) -> None:
    registry = CollectorRegistry()
    with fencelock.connect("memory:") as first, fencelock.connect("memory:") as second:
        for client in first, second:
            client.lock("orders/42").acquire().release()

        def stats() -> list[fencelock.Stats]:
            fencelock.prometheus.register(second, registry)
            return fencelock.Client.stats(first)

        fencelock.prometheus.register(first, registry)
        monkeypatch.setattr(first, "stats", stats)
        uses = "fencelock_use_time_seconds_count", {"group": "orders"}
        assert [registry.get_sample_value(*uses) for _ in range(2)] == [1, 2]


def test_the_stats_reach_prometheus_and_opentelemetry() -> None:
    with fencelock.connect("memory:") as client:
        registry = CollectorRegistry()
        fencelock.prometheus.register(client, registry)
        reader = InMemoryMetricReader()
        fencelock.opentelemetry.instrument(client, MeterProvider([reader]))
        with client.lock("orders/42") as lease:
            time.sleep(0.02)
            assert client.lock("orders/42").try_acquire() is None
            held = client.stats()
            assert [(stats.group, stats.held) for stats in held] == [("orders", 1)]
            assert lease.held
        for _ in range(2):
            read = {
                (point.name, *point.labels.values()): point.value
                for family in text_string_to_metric_families(generate_latest(registry).decode())
                for point in family.samples
            }
            assert read["fencelock_wait_time_seconds_count", "orders", "acquired"] == 1
            assert read["fencelock_wait_time_seconds_count", "orders", "timeout"] == 1
            assert read["fencelock_use_time_seconds_count", "orders"] == 1
            assert 0.02 <= read["fencelock_use_time_seconds_sum", "orders"] < 60
            assert read["fencelock_leases", "orders"] == 0
            assert read["fencelock_oldest_lease_age_seconds", "orders"] == 0
            assert read["fencelock_pending_requests", "orders"] == 0
            assert read["fencelock_lost_total", "orders", "revoked"] == 0
            assert read["fencelock_renewal_failures_total", "orders"] == 0
            assert read["fencelock_unprotected", "failover"] == 0
            assert read["fencelock_paused_time_seconds_total",] == 0
            # A sample that is collected twice still counts once.
            data = reader.get_metrics_data()
            assert data is not None
            metrics = {
                metric.name: list(metric.data.data_points)
                for resource in data.resource_metrics
                for scope in resource.scope_metrics
                for metric in scope.metrics
            }
            assert sorted(metrics) == [
                "fencelock.leases",
                "fencelock.lost",
                "fencelock.oldest_lease_age",
                "fencelock.paused_time",
                "fencelock.pending_requests",
                "fencelock.renewal.failures",
                "fencelock.unprotected",
                "fencelock.use_time",
                "fencelock.wait_time",
            ]
            (use,) = metrics["fencelock.use_time"]
            assert getattr(use, "count") == 1  # noqa: B009
            assert 0.02 <= getattr(use, "sum") < 60  # noqa: B009


def test_both_exporters_show_the_age_of_the_oldest_lease_in_seconds() -> None:
    registry, reader = CollectorRegistry(), InMemoryMetricReader()
    with (
        fencelock.connect("memory:") as first,
        fencelock.connect("memory:") as second,
        first.lock("orders/1"),
        second.lock("orders/2"),
    ):
        for client in first, second:
            fencelock.prometheus.register(client, registry)
        fencelock.opentelemetry.instrument(first, MeterProvider([reader]))
        wait_until(lambda: second.stats()[0].oldest_lease_age_ms > 100)
        before = first.stats()[0].oldest_lease_age_ms / 1000
        age = registry.get_sample_value("fencelock_oldest_lease_age_seconds", {"group": "orders"})
        data = reader.get_metrics_data()
        after = first.stats()[0].oldest_lease_age_ms / 1000
    assert age is not None and before <= age <= after
    assert data is not None
    metrics = {it.name: it for it in data.resource_metrics[0].scope_metrics[0].metrics}
    (point,) = metrics["fencelock.oldest_lease_age"].data.data_points
    assert point.attributes == {"group": "orders"}
    assert before <= getattr(point, "value") <= after  # noqa: B009


@pytest.mark.slow
def test_a_lock_carries_its_trace_and_the_waiters_span_links_to_the_holders() -> None:
    tracer = TracerProvider().get_tracer("test")
    with fencelock.connect("memory:") as client:
        lock = client.lock("a")
        held = threading.Event()

        def hold() -> None:
            with tracer.start_as_current_span("holder") as span, lock:
                spans.append(span)
                held.set()
                wait_until(lambda: len(client.inspect("a").queue) == 1)
                time.sleep(0.1)

        spans: list[trace.Span] = []
        holder = threading.Thread(target=hold)
        holder.start()
        held.wait()
        with tracer.start_as_current_span("waiter") as waiter, lock:
            holder.join()
            shown = client.inspect("a").holders[0]
            assert shown.trace is not None
            assert f"{waiter.get_span_context().trace_id:032x}" in shown.trace
        (link,) = getattr(waiter, "links")  # noqa: B009
        assert link.context.trace_id == spans[0].get_span_context().trace_id


@pytest.mark.slow
@pytest.mark.parametrize("lazy", [False, True])
def test_a_server_that_evicts_keys_causes_a_warning(
    lazy: bool, own_redis: RedisServer, caplog: pytest.LogCaptureFixture
) -> None:
    server = redis.Redis.from_url(own_redis.url)
    server.config_set("maxmemory", "100mb")
    server.config_set("maxmemory-policy", "allkeys-lru")
    with fencelock.connect(own_redis.url, lazy=lazy) as client, client.lock("a"):
        wait_until(lambda: "the server can evict held locks" in caplog.text)


def test_guarantees_describe_the_deployment() -> None:
    with fencelock.connect("memory:") as client:
        (reach,) = client.guarantees()
        assert (reach.subject, reach.safety, reach.remedy) == ("reach", "safe", None)
        assert asyncio.run(client.guarantees_async()) == [reach]


@pytest.mark.parametrize("module", ["opentelemetry.trace", "gevent", "gevent.monkey"])
def test_a_module_that_another_thread_still_imports_fails_no_acquire(
    module: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, module, types.ModuleType(module))
    with fencelock.connect("memory:") as client, client.lock(name) as lease:
        assert lease.held
