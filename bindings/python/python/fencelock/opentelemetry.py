"""Exports the stats of a client to OpenTelemetry.

::

    fencelock.opentelemetry.instrument(client)

It needs the package ``opentelemetry-api``. Tracing needs no setup: a lock that you acquire in an
active span carries that span's trace, and the span links to the previous holder's trace.
"""

from collections.abc import Callable, Iterable

from opentelemetry.metrics import CallbackOptions, MeterProvider, Observation, get_meter

from . import _native
from ._client import Client
from ._info import Histogram, Stats


def instrument(client: Client, meter_provider: MeterProvider | None = None) -> None:
    """Exports the stats of ``client`` to OpenTelemetry, by group of locks.

    A meter provider only exports its first client.
    """
    meter = get_meter("fencelock", _native.__version__, meter_provider)
    bounds = _native.BUCKETS

    def histogram(name: str, what: str) -> _HistogramExporter:
        made = meter.create_histogram(name, "s", what, explicit_bucket_boundaries_advisory=bounds)
        return _HistogramExporter(made.record)

    waits = histogram("fencelock.wait_time", "How long waits for locks took")
    uses = histogram("fencelock.use_time", "How long locks were held")

    def pending(_: CallbackOptions) -> Iterable[Observation]:
        # Each collection calls this function first, so it includes these records.
        for stats in client.stats():
            for outcome, time in stats.wait_time.items():
                waits.record(time, {"group": stats.group, "outcome": outcome})
            uses.record(stats.use_time, {"group": stats.group})
            yield Observation(stats.waiting, {"group": stats.group})

    def each(read: Callable[[Stats], dict[str, float]]) -> Callable[..., Iterable[Observation]]:
        """Returns a callback that observes numbers by reason. An empty reason adds no label."""

        def observe(_: CallbackOptions) -> Iterable[Observation]:
            for stats in client.stats():
                for reason, number in read(stats).items():
                    labels = {"group": stats.group} | ({"reason": reason} if reason else {})
                    yield Observation(number, labels)

        return observe

    def unprotected(_: CallbackOptions) -> Iterable[Observation]:
        for stats in client.stats()[:1]:
            for protection, is_off in stats.unprotected.items():
                yield Observation(int(is_off), {"protection": protection})

    def paused(_: CallbackOptions) -> Iterable[Observation]:
        return [Observation(stats.paused_time_ms / 1000) for stats in client.stats()[:1]]

    meter.create_observable_up_down_counter(
        "fencelock.pending_requests", [pending], "{request}", "Waits now"
    )
    meter.create_observable_up_down_counter(
        "fencelock.leases", [each(lambda s: {"": s.held})], "{lease}", "Locks held now"
    )
    meter.create_observable_gauge(
        "fencelock.oldest_lease_age",
        [each(lambda s: {"": s.oldest_lease_age_ms / 1000})],
        "s",
        "How long the oldest lock has been held",
    )
    meter.create_observable_counter(
        "fencelock.lost",
        [each(lambda s: {"expired": s.expired, "revoked": s.revoked})],
        "{lease}",
        "Locks that were lost",
    )
    meter.create_observable_counter(
        "fencelock.renewal.failures",
        [each(lambda s: {"": s.renewal_failures})],
        "{renewal}",
        "Renewals that failed",
    )
    meter.create_observable_up_down_counter(
        "fencelock.unprotected", [unprotected], "{client}", "Clients that lack a protection"
    )
    meter.create_observable_counter(
        "fencelock.paused_time", [paused], "s", "How long grants paused for safety"
    )


class _HistogramExporter:
    """Copies a histogram of the core. Each new sample gets its bucket's average duration."""

    def __init__(self, record: Callable[[float, dict[str, str]], None]) -> None:
        self._record = record
        self._exported: dict[tuple[str, ...], list[tuple[int, float]]] = {}

    def record(self, time: Histogram, labels: dict[str, str]) -> None:
        now = [(bucket.count, bucket.sum_ms) for bucket in time.buckets]
        before = self._exported.get(tuple(labels.values()), [(0, 0.0)] * len(now))
        self._exported[tuple(labels.values())] = now
        for (count, sum_ms), (old_count, old_sum_ms) in zip(now, before, strict=True):
            for _ in range(count - old_count):
                self._record((sum_ms - old_sum_ms) / (count - old_count) / 1000, labels)
