"""Exports the stats of a client to Prometheus.

::

    fencelock.prometheus.register(client)

It needs the package ``prometheus-client``.
"""

from collections.abc import Iterator

from prometheus_client import REGISTRY, CollectorRegistry
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.registry import Collector

from ._client import Client
from ._info import Histogram


def register(client: Client, registry: CollectorRegistry = REGISTRY) -> None:
    """Adds the stats of ``client`` to ``registry``, by group of locks."""
    registry.register(_StatsCollector(client))


class _StatsCollector(Collector):
    def __init__(self, client: Client) -> None:
        self._client = client

    def collect(self) -> Iterator[Metric]:
        group, outcome, reason = ["group"], ["group", "outcome"], ["group", "reason"]
        waits = HistogramMetricFamily(
            "fencelock_wait_time_seconds", "How long waits for locks took", labels=outcome
        )
        uses = HistogramMetricFamily(
            "fencelock_use_time_seconds", "How long locks were held", labels=group
        )
        pending = GaugeMetricFamily("fencelock_pending_requests", "Waits now", labels=group)
        leases = GaugeMetricFamily("fencelock_leases", "Locks held now", labels=group)
        lost = CounterMetricFamily("fencelock_lost", "Locks that were lost", labels=reason)
        failures = CounterMetricFamily(
            "fencelock_renewal_failures", "Renewals that failed", labels=group
        )
        for stats in self._client.stats():
            here = [stats.group]
            for how, time in stats.wait_time.items():
                waits.add_metric([*here, how], _buckets(time), time.sum_ms / 1000)
            uses.add_metric(here, _buckets(stats.use_time), stats.use_time.sum_ms / 1000)
            pending.add_metric(here, stats.waiting)
            leases.add_metric(here, stats.held)
            lost.add_metric([*here, "expired"], stats.expired)
            lost.add_metric([*here, "revoked"], stats.revoked)
            failures.add_metric(here, stats.renewal_failures)
        yield from (waits, uses, pending, leases, lost, failures)


def _buckets(time: Histogram) -> list[tuple[str, float]]:
    """Returns the buckets in Prometheus's form: each one also counts all shorter samples."""
    buckets, count = [], 0
    for bucket in time.buckets:
        count += bucket.count
        bound = "+Inf" if bucket.up_to_ms is None else str(bucket.up_to_ms / 1000)
        buckets.append((bound, float(count)))
    return buckets
