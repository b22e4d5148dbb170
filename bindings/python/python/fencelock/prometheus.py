"""Exports the stats of a client to Prometheus.

::

    fencelock.prometheus.register(client)

It needs the package ``prometheus-client``.
"""

import atexit
import functools
import logging
import operator
import os
import sys
from _thread import start_new_thread
from collections.abc import Callable, Iterator
from threading import Lock
from time import sleep
from typing import Literal
from weakref import WeakKeyDictionary

from prometheus_client import REGISTRY, CollectorRegistry, Gauge
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.registry import Collector
from prometheus_client.samples import Sample

from ._client import Client
from ._info import Histogram

_AGE = "fencelock_oldest_lease_age_seconds"


def register(client: Client, registry: CollectorRegistry = REGISTRY) -> Callable[..., None]:
    """Adds the stats of ``client`` to ``registry``, by group of locks, unless they are there.

    A registry shows the sum of its clients, and the highest age of their leases. A closed client
    stays in that sum, so no total falls. If you unregister the collector, as tests do, the next
    call starts a new sum.

    In prometheus-client's multiprocess mode, a thread also copies them to that library's files,
    once a second and at exit. Returns a function that copies them at once, for workers that run no
    exit functions. It ignores its arguments, and does nothing without that mode. Don't pass the
    registry of your ``MultiProcessCollector``, which would then show each series twice.

    With uWSGI, set ``enable-threads``, and either set ``lazy-apps`` or call this function in
    ``@postfork``. A call before uWSGI's fork logs a warning, and adds nothing to the copies.
    """
    with _registering:
        # Only the registry knows if it still has the earlier collector, and it only says so by
        # rejecting a second one.
        try:
            registry.register(collector := _StatsCollector())
            _collectors[registry] = collector
        except ValueError:
            if registry not in _collectors:
                raise
        _collectors[registry].add(client)
    if "PROMETHEUS_MULTIPROC_DIR" in os.environ or "prometheus_multiproc_dir" in os.environ:
        if _is_before_uwsgi_fork():
            _warn_once_about_uwsgi()
        else:
            _copier.add(client)
    return _copier.copy


def _is_before_uwsgi_fork() -> bool:
    """Returns True in the process that loads the application for uWSGI's workers.

    uWSGI forks without Python's fork handlers, so a thread in that process would copy nothing for
    the workers, and a worker would hang if that thread had the GIL at the fork.
    """
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "masterpid"):  # another module can have this name
        return False
    # Mules and spoolers have the id 0 too. Without a master, its pid is 0.
    return uwsgi.worker_id() == 0 and uwsgi.masterpid() in (0, os.getpid())


@functools.cache
def _warn_once_about_uwsgi() -> None:
    logging.getLogger("fencelock").warning(
        "register was called before uWSGI's fork, so this call exports no metrics; "
        "set enable-threads, and either set lazy-apps or call register in @postfork"
    )


class _Copier:
    """Copies the growth of each sample into a gauge, because the multiprocess mode only adds up
    the library's own metrics, and its histograms can't take whole buckets."""

    def __init__(self) -> None:
        self._mutex = Lock()
        self._gauges: dict[str, Gauge] = {}
        self._collector: _StatsCollector | None = None
        self._copied: dict[tuple[str, ...], float] = {}

    def add(self, client: Client) -> None:
        with self._mutex:
            if self._collector is None:
                start_new_thread(self._run, ())
                atexit.register(self.copy)
                if hasattr(os, "register_at_fork"):
                    # A fork during a copy would leave the library's mutex locked in the child.
                    os.register_at_fork(
                        before=lambda: self._mutex.acquire(),
                        after_in_parent=lambda: self._mutex.release(),
                        after_in_child=self._restart,
                    )
                self._collector = _StatsCollector()
            self._collector.add(client)

    def _restart(self) -> None:
        self._mutex = Lock()
        self._copied = {}  # a child's stats begin at zero
        # `Thread.start` would wait, and gevent would run the parent's requests meanwhile.
        start_new_thread(self._run, ())

    def _run(self) -> None:
        while True:
            sleep(1)
            self.copy()

    def copy(self, *_: object, **__: object) -> None:
        try:
            with self._mutex:
                for family in self._collector.collect() if self._collector else ():
                    self._copy_family(family)
        except (OSError, ValueError) as error:
            logging.getLogger("fencelock").warning(_COPY_FAILED, error)

    def _copy_family(self, family: Metric) -> None:
        for name, labels, value, *_ in family.samples:
            if name not in self._gauges:
                self._gauges[name] = Gauge(
                    name,
                    family.documentation,
                    labels,
                    registry=None,
                    multiprocess_mode=_multiprocess_mode(family),
                )
            key = (name, *labels.values())
            if value != self._copied.get(key):
                gauge = self._gauges[name].labels(**labels) if labels else self._gauges[name]
                if name == _AGE:
                    gauge.set(value)
                else:
                    gauge.inc(value - self._copied.get(key, 0))
                self._copied[key] = value


def _multiprocess_mode(family: Metric) -> Literal["livemax", "livesum", "sum"]:
    if family.name == _AGE:
        return "livemax"
    # A sum outlives its worker, so a total never falls.
    return "livesum" if family.type == "gauge" else "sum"


_COPY_FAILED = (
    "cannot copy the metrics: %s; they need prometheus-client 0.15 or later, "
    "and a writable folder in PROMETHEUS_MULTIPROC_DIR"
)
_collectors: WeakKeyDictionary[CollectorRegistry, _StatsCollector] = WeakKeyDictionary()
_registering = Lock()
_copier = _Copier()


class _StatsCollector(Collector):
    def __init__(self) -> None:
        self._clients: tuple[Client, ...] = ()

    def add(self, client: Client) -> None:
        if client not in self._clients:
            self._clients += (client,)  # a new tuple, because a scrape may be reading the old one

    def describe(self) -> Iterator[Metric]:
        """Returns the metrics without samples, so that every registry detects a duplicate."""
        return _StatsCollector().collect()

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
        age = GaugeMetricFamily(_AGE, "How long the oldest lock has been held", labels=group)
        lost = CounterMetricFamily("fencelock_lost", "Locks that were lost", labels=reason)
        failures = CounterMetricFamily(
            "fencelock_renewal_failures", "Renewals that failed", labels=group
        )
        unprotected = GaugeMetricFamily(
            "fencelock_unprotected", "Clients that lack a protection", labels=["protection"]
        )
        paused = CounterMetricFamily(
            "fencelock_paused_time_seconds", "How long grants paused for safety", labels=[]
        )
        clients = [groups for client in self._clients if (groups := client.stats())]
        for stats, *_ in clients:
            for protection, is_off in stats.unprotected.items():
                unprotected.add_metric([protection], int(is_off))
            paused.add_metric([], stats.paused_time_ms / 1000)
        for stats in (stats for groups in clients for stats in groups):
            here = [stats.group]
            for how, time in stats.wait_time.items():
                waits.add_metric([*here, how], _buckets(time), time.sum_ms / 1000)
            uses.add_metric(here, _buckets(stats.use_time), stats.use_time.sum_ms / 1000)
            pending.add_metric(here, stats.waiting)
            leases.add_metric(here, stats.held)
            age.add_metric(here, stats.oldest_lease_age_ms / 1000)
            lost.add_metric([*here, "expired"], stats.expired)
            lost.add_metric([*here, "revoked"], stats.revoked)
            failures.add_metric(here, stats.renewal_failures)
        yield from map(_merge, (waits, uses, pending, leases, lost, failures, unprotected, paused))
        yield _merge(age, max)


def _merge(family: Metric, combine: Callable[[float, float], float] = operator.add) -> Metric:
    """Combines the samples of each series, because clients can share a group."""
    totals: dict[tuple[str, ...], Sample] = {}
    for sample in family.samples:
        key = (sample.name, *sample.labels.values())
        earlier = totals[key].value if key in totals else 0
        totals[key] = sample._replace(value=combine(earlier, sample.value))
    family.samples = list(totals.values())
    return family


def _buckets(time: Histogram) -> list[tuple[str, float]]:
    """Returns the buckets in Prometheus's form: each one also counts all shorter samples."""
    buckets, count = [], 0
    for bucket in time.buckets:
        count += bucket.count
        bound = "+Inf" if bucket.up_to_ms is None else str(bucket.up_to_ms / 1000)
        buckets.append((bound, float(count)))
    return buckets
