"""The example's alert rules fire when they should: on invented series, and on real services."""

import json
import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import urlencode

import pages
import programs
import pytest
from services import Service, wait_until
from test_metrics import GUNICORN, Workers, free_port, get, listens

pytestmark = pytest.mark.slow

RULES = pages.ROOT / "examples/prometheus/alerts.yml"
LOST, UNAVAILABLE = "FencelockLockLost", "FencelockServerUnavailable"
METRICS = {
    "fencelock_wait_time_seconds",
    "fencelock_use_time_seconds",
    "fencelock_pending_requests",
    "fencelock_leases",
    "fencelock_oldest_lease_age_seconds",
    "fencelock_lost_total",
    "fencelock_renewal_failures_total",
    "fencelock_unprotected",
    "fencelock_paused_time_seconds_total",
}
SERIES = {
    LOST: 'fencelock_lost_total{reason="expired"}',
    UNAVAILABLE: 'fencelock_wait_time_seconds_count{outcome="unavailable"}',
}
# The values of a series, one each minute, and the minutes in which its alert fires. `0x9` is ten
# zeros, and `_x10` is ten missing values.
HISTORIES = {
    "nothing happens": ("0x40", []),
    "the count rises": ("0x9 1x30", range(10, 15)),
    "the count rises twice": ("0x9 1x9 2x20", [*range(10, 15), *range(20, 25)]),
    "a new series begins at 1": ("_x10 1x30", range(10, 15)),
    "an old count returns after failed scrapes": ("1x9 stale _x15 1x14", range(5)),
    "a restart resets the count": ("1x9 0x30", range(5)),
    "the count rises after a restart": ("2x9 0x9 1x20", [*range(5), *range(20, 25)]),
    "the stated limit: a restart with the old count": ("1x9 stale 1x29", range(5)),
}


@pytest.mark.parametrize("alert", SERIES)
def test_an_alert_fires_for_five_minutes_after_each_event(alert: str, tmp_path: Path) -> None:
    def expectation(minute: int, fires: bool) -> object:
        firing = {"labels": f'{{alertname="{alert}"}}', "value": 1}
        return {
            "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
            "eval_time": f"{minute}m",
            "exp_samples": [firing] if fires else [],
        }

    timeouts = {"series": SERIES[UNAVAILABLE].replace("unavailable", "timeout"), "values": "1+1x40"}
    tests = [
        {
            "name": name,
            "interval": "1m",
            "input_series": [{"series": SERIES[alert], "values": values}, timeouts],
            # Since Prometheus 3, a range excludes its start, which ends an alert a minute earlier.
            "promql_expr_test": [
                expectation(minute, minute in firing)
                for minute in range(40)
                if minute not in firing or minute + 1 in firing
            ],
        }
        for name, (values, firing) in HISTORIES.items()
    ]
    (tmp_path / "tests.yml").write_text(json.dumps({"rule_files": [str(RULES)], "tests": tests}))
    programs.run(tmp_path, "promtool", "test", "rules", "tests.yml")


def test_an_alert_fires_while_a_protection_against_two_holders_is_off(tmp_path: Path) -> None:
    def expectation(minute: int, protections: list[str]) -> object:
        return {
            "expr": 'count by (protection) (ALERTS{alertname="FencelockUnprotected"})',
            "eval_time": f"{minute}m",
            "exp_samples": [{"labels": f'{{protection="{it}"}}', "value": 1} for it in protections],
        }

    test = {
        "interval": "1m",
        "input_series": [
            {"series": f'fencelock_unprotected{{protection="{it}"}}', "values": "0 1 0"}
            for it in ["failover", "restart", "notice", "handover"]
        ],
        "promql_expr_test": [
            expectation(*it) for it in enumerate([[], ["failover", "restart"], []])
        ],
    }
    (tmp_path / "tests.yml").write_text(json.dumps({"rule_files": [str(RULES)], "tests": [test]}))
    programs.run(tmp_path, "promtool", "test", "rules", "tests.yml")


def test_an_alert_fires_while_a_lease_is_older_than_an_hour_unless_it_is_a_leaders(
    tmp_path: Path,
) -> None:
    def expectation(minute: int, groups: list[str]) -> object:
        return {
            "expr": 'count by (group) (ALERTS{alertname="FencelockLockHeldTooLong"})',
            "eval_time": f"{minute}m",
            "exp_samples": [
                {"labels": f'{{group="{it}"}}' if it else "{}", "value": 1} for it in groups
            ],
        }

    ages = {
        "order": "0+60x70 0x20",  # hangs until an operator stops it
        "": "0+60x90",
        "leader": "0+60x90",
        "report": "0+60x45 0+60x45",  # two long jobs, without a pause
    }
    test = {
        "interval": "1m",
        "input_series": [
            {"series": f'fencelock_oldest_lease_age_seconds{{group="{group}"}}', "values": values}
            for group, values in ages.items()
        ],
        "promql_expr_test": [
            expectation(*it) for it in [(60, []), (61, ["", "order"]), (71, [""]), (90, [""])]
        ],
    }
    (tmp_path / "tests.yml").write_text(json.dumps({"rule_files": [str(RULES)], "tests": [test]}))
    programs.run(tmp_path, "promtool", "test", "rules", "tests.yml")


class Prometheus:
    """A Prometheus with the example's rules, which scrapes a service every two seconds."""

    def __init__(self, service: Service, port: int, path: str) -> None:
        job = {"job_name": "shop", "metrics_path": path}
        settings = {
            "global": {"scrape_interval": "2s", "evaluation_interval": "1s"},
            "rule_files": [str(RULES)],
            "scrape_configs": [{**job, "static_configs": [{"targets": [f"127.0.0.1:{port}"]}]}],
        }
        service.write("prometheus.yml", json.dumps(settings))
        self.port = free_port()
        files = ["--config.file=prometheus.yml", "--storage.tsdb.path=data"]
        service.start("prometheus", *files, f"--web.listen-address=127.0.0.1:{self.port}")
        wait_until(lambda: listens(self.port) and self.is_ready() and self.total("up"))

    def is_ready(self) -> bool:
        try:
            return bool(get(self.port, "-/ready"))
        except HTTPError:
            return False

    def query(self, expression: str) -> list[tuple[dict[str, str], float]]:
        reply = json.loads(get(self.port, f"api/v1/query?{urlencode({'query': expression})}"))
        return [(found["metric"], float(found["value"][1])) for found in reply["data"]["result"]]

    def total(self, expression: str) -> float:
        return sum(value for _, value in self.query(expression))

    def fired(self) -> list[tuple[str, str]]:
        """Returns each alert that has ever fired, with its group of locks."""
        found = self.query('last_over_time(ALERTS{alertstate="firing"}[1h])')
        return sorted((labels["alertname"], labels.get("group", "")) for labels, _ in found)

    def wait_for_the_rules(self) -> None:
        """Waits until the rules have seen all that was scraped so far."""

        starts: set[str] = set()

        def have_run_twice() -> bool:
            (group,) = json.loads(get(self.port, "api/v1/rules"))["data"]["groups"]
            starts.add(group["lastEvaluation"])
            return len(starts) > 2

        wait_until(have_run_twice)


@contextmanager
def own_redis() -> Iterator[str]:
    """Yields the URL of a Redis that stops after the block."""
    command, pipe = [os.environ["FENCELOCK_TEST_KIT"], "serve", "redis"], subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as kit:
        assert kit.stdout
        yield kit.stdout.readline().strip() + "?fl.connect_timeout_ms=60000"


def start_gunicorn(service: Service, url: str) -> tuple[int, str, int]:
    """Returns the port, the path of the metrics, and the number of acquires so far."""
    workers = Workers(service, GUNICORN, url)
    get(workers.port, "skip")
    return workers.port, "/metrics", workers.work_and_replace_one() + 1


def start_spring(service: Service, url: str) -> tuple[int, str, int]:
    starter = "spring-boot-starter/target/fencelock-spring-boot-starter-0.1.0.jar"
    libraries = (pages.ROOT / "target/scraped-service/classpath").read_text()
    path = f".:{programs.JAR}:{pages.ROOT / 'bindings/java' / starter}:{libraries}"
    source = Path(__file__).parent / "spring/ScrapedService.java"
    programs.run(service.folder, "javac", "-proc:none", "-cp", path, "-d", ".", source)
    port = free_port()
    settings = [f"--fencelock.url={url}", "--server.address=127.0.0.1", f"--server.port={port}"]
    settings += ["--management.endpoints.web.exposure.include=prometheus"]
    service.start("java", "-XX:TieredStopAtLevel=1", "-cp", path, "ScrapedService", *settings)
    wait_until(lambda: listens(port), limit=300)
    return port, "/actuator/prometheus", 0


@pytest.mark.parametrize("kind", ["gunicorn", "spring"])
def test_prometheus_counts_each_acquire_and_fires_at_a_loss_and_at_an_outage(
    service: Service, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    (service.folder / "metrics").mkdir()
    monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", "metrics")
    start, group = (start_spring, "invoices") if kind == "spring" else (start_gunicorn, "order")
    with own_redis() as url:
        port, path, acquires = start(service, url)
        prometheus = Prometheus(service, port, path)
        for _ in range(40):
            get(port, "work")
        for series in 'wait_time_seconds_count{outcome="acquired"}', "use_time_seconds_count":
            wait_until(lambda: prometheus.total(f"fencelock_{series}") == acquires + 40)  # noqa: B023
        prometheus.wait_for_the_rules()
        assert prometheus.fired() == []

        # A failed scrape hides the latest values, but not these.
        recent = prometheus.query('last_over_time({group="order"}[1h])')
        for name in "fencelock_unprotected", "fencelock_paused_time_seconds_total":
            recent += prometheus.query(f"last_over_time({name}[1h])")
        found = {labels["__name__"] for labels, _ in recent}
        assert found == series_of(METRICS, has_buckets=kind == "gunicorn")

        get(port, "lose")
        wait_until(prometheus.fired)
        assert prometheus.fired() == [(LOST, group)]
        assert prometheus.total("last_over_time(fencelock_lost_total[1h])") == 1
    get(port, "hurry")
    wait_until(lambda: len(prometheus.fired()) > 1)
    assert prometheus.fired() == [(LOST, group), (UNAVAILABLE, "order")]


def test_the_metrics_of_the_page_exist() -> None:
    page = pages.text("core/docs/monitoring.md")
    assert set(re.findall(r"^\| `fencelock\.\S+` \| `(\w+)`", page, re.M)) <= METRICS


def series_of(names: set[str], has_buckets: bool) -> set[str]:
    ends = ["_count", "_sum", *(["_bucket"] if has_buckets else [])]
    return {it + end for it in names for end in (ends if it.endswith("_time_seconds") else [""])}
