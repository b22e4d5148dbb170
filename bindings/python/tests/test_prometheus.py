"""Tests prometheus-client's multiprocess mode. tests/e2e/docs runs it in application servers."""

import re
import struct
from pathlib import Path

import pytest
from prometheus_client import CollectorRegistry
from prometheus_client.multiprocess import MultiProcessCollector, mark_process_dead

from support import Program, wait_until

pytestmark = pytest.mark.slow

START = """
import os, sys
import fencelock, fencelock.prometheus
from prometheus_client import REGISTRY, CollectorRegistry

client = fencelock.connect("memory:")
copy = fencelock.prometheus.register(client)

def work(client=client):
    with client.lock("orders/42"):
        pass
"""
USES = "fencelock_use_time_seconds_count"


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Turns the multiprocess mode on for the programs that the test starts."""
    monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(tmp_path))
    return tmp_path


def total(folder: Path, series: str) -> float | None:
    registry = CollectorRegistry()
    MultiProcessCollector(registry, str(folder))  # type: ignore[no-untyped-call]
    try:
        return registry.get_sample_value(series, {"group": "orders"})
    except struct.error:  # old versions can't read a file that a worker is just creating
        return None


def test_without_the_mode_no_thread_starts() -> None:
    no_threads = "import _thread, threading; _thread.start_new_thread = threading.Thread = None"
    code = f"import logging, fencelock, prometheus_client\n{no_threads}{START}work(); copy()"
    with Program(code) as program:
        program.end()


def test_another_module_with_the_name_uwsgi_changes_nothing(folder: Path) -> None:
    code = f"import sys, types; sys.modules['uwsgi'] = types.ModuleType('uwsgi'){START}work()"
    with Program(code) as program:
        program.end()
    assert total(folder, USES) == 1


def test_each_acquire_counts_once_with_a_second_call_and_a_second_client(folder: Path) -> None:
    code = f"""{START}
from prometheus_client import generate_latest

other, own = fencelock.connect("memory:"), CollectorRegistry()
for _ in range(2):
    fencelock.prometheus.register(client)
    fencelock.prometheus.register(client, own)
    fencelock.prometheus.register(other, CollectorRegistry())
    work(), work(other), copy()
work()
for registry in REGISTRY, own:
    print(generate_latest(registry).decode())
"""
    with Program(code) as program:
        assert re.findall(rf"^{USES}\S+ (.*)", program.end(), re.MULTILINE) == ["3.0", "3.0"]
    assert total(folder, USES) == 5


def test_a_killed_worker_keeps_its_counts_and_its_leases_until_it_is_marked_dead(
    folder: Path,
) -> None:
    code = f"{START}work()\nwith client.lock('orders/1'): copy(); print('held'); input()"
    with Program(code) as program:
        assert program.line() == "held"
    assert (total(folder, USES), total(folder, "fencelock_leases")) == (1, 1)
    mark_process_dead(program.process.pid, str(folder))  # type: ignore[no-untyped-call]
    assert (total(folder, USES), total(folder, "fencelock_leases")) == (1, None)


def test_the_age_is_the_highest_of_all_clients_in_live_workers(folder: Path) -> None:
    code = f"""{START}
from dataclasses import replace

work()
(stats,) = client.stats()
for seconds in AGES:
    other = fencelock.connect("memory:")
    aged = replace(stats, oldest_lease_age_ms=1000 * float(seconds))
    other.stats = lambda aged=aged: [aged]
    fencelock.prometheus.register(other)
copy(), print("copied"), input()
"""
    age = "fencelock_oldest_lease_age_seconds"
    with (
        Program(code.replace("AGES", "3, 7, 5")) as first,
        Program(code.replace("AGES", "2, 4")) as second,
    ):
        assert (first.line(), second.line()) == ("copied", "copied")
        assert total(folder, age) == 7
    mark_process_dead(first.process.pid, str(folder))  # type: ignore[no-untyped-call]
    assert total(folder, age) == 4


def test_a_forked_child_copies_only_its_own_acquires_while_it_runs(folder: Path) -> None:
    code = f"""{START}
work(), work(), work(), copy()
if os.fork():
    os.wait()
else:
    work(), print("worked", flush=True), input()
"""
    with Program(code) as program:
        assert program.line() == "worked"
        wait_until(lambda: total(folder, USES) == 4)


def test_a_failed_copy_is_logged_and_caught_up(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(later := folder / "later"))
    log = "import logging; logging.basicConfig(stream=sys.stdout)"
    with Program(f"{START}{log}\nwork(), input()") as program:
        assert "PROMETHEUS_MULTIPROC_DIR" in program.line()
        later.mkdir()
        wait_until(lambda: total(later, USES) == 1)


def test_a_fork_during_a_copy_never_hangs_the_child(folder: Path) -> None:
    code = f"""{START}
import threading, warnings
from prometheus_client import Gauge

def copy_all_the_time():
    while True:
        work(), copy()

warnings.simplefilter("ignore", DeprecationWarning)  # about a fork with threads
threading.Thread(target=copy_all_the_time, daemon=True).start()
for _ in range(200):
    if not os.fork():
        copy()
        Gauge("own", "Needs the mutex of prometheus-client").inc()
        os._exit(0)
    assert os.wait()[1] == 0
os._exit(0)
"""
    with Program(code) as program:
        program.end()


def test_under_gevent_a_subprocess_runs_no_request_twice(folder: Path) -> None:
    code = f"""from gevent import monkey; monkey.patch_all(){START}
import gevent, subprocess, warnings
warnings.filterwarnings("ignore", ".*multi-threaded, use of fork")  # gevent's subprocess forks

def request(number):
    os.write(1, b"%d " % number)
    work()

for number in range(10):
    waiting = gevent.spawn(request, number)
    subprocess.run(["true"])
    waiting.join()
"""
    with Program(code) as program:
        assert program.end() == "0 1 2 3 4 5 6 7 8 9 "
    assert total(folder, USES) == 10
