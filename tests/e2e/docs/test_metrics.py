"""The metrics of a Python service count all of its workers, if it follows monitoring.md."""

import fcntl
import json
import os
import signal
import socket
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from urllib.request import urlopen

import pages
import programs
import pytest
from prometheus_client import CollectorRegistry
from prometheus_client.multiprocess import MultiProcessCollector
from services import Service, wait_until

pytestmark = pytest.mark.slow

WORKERS = 4
GUNICORN = "gunicorn --bind=127.0.0.1:{} --timeout=0 --no-control-socket scraped_service:wsgi"
# If a worker exits during uvicorn's ping, uvicorn waits for this timeout before it replaces the
# worker. The default of 5 s would kill a worker that starts slowly.
PING_TIMEOUT = int(programs.LIMIT / 2)
UVICORN = f"uvicorn --port={{}} --timeout-worker-healthcheck={PING_TIMEOUT} scraped_service:asgi"
MARK_DEAD = """
from prometheus_client import multiprocess

def child_exit(server, worker):
    multiprocess.mark_process_dead(worker.pid)
"""


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return int(probe.getsockname()[1])


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def get(port: int, path: str) -> str:
    with urlopen(f"http://127.0.0.1:{port}/{path}", timeout=programs.LIMIT) as reply:
        return str(reply.read().decode())


@pytest.fixture
def samples(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> CollectorRegistry:
    """Turns the multiprocess mode on for the programs that the test starts, and reads it."""
    (folder := tmp_path / "metrics").mkdir()
    monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(folder))
    registry = CollectorRegistry()
    MultiProcessCollector(registry)  # type: ignore[no-untyped-call]
    return registry


def total(samples: CollectorRegistry, series: str) -> float | None:
    return samples.get_sample_value(f"fencelock_{series}", {"group": "order"})


class Workers:
    """stubs/scraped_service.py in an application server."""

    def __init__(self, service: Service, command: str, url: str, hooks: str = MARK_DEAD) -> None:
        (service.folder / "url").write_text(url)
        service.write("gunicorn.conf.py", hooks)
        self.service, self.port = service, free_port()
        arguments = [*command.format(self.port).split(), f"--workers={WORKERS}"]
        self.process = service.serve(sys.executable, "-m", *arguments)
        wait_until(lambda: listens(self.port))

    @contextmanager
    def all_in_a_lock(self) -> Iterator[list[int]]:
        """Lets each worker hold one lock during the block, and yields their process ids."""
        before = len(self.service.events("blocked"))
        with ThreadPoolExecutor(WORKERS) as pool, (self.service.folder / "gate").open("w") as gate:
            fcntl.flock(gate, fcntl.LOCK_EX)
            replies, workers = [], []
            for number in range(WORKERS):
                replies.append(pool.submit(get, self.port, "block"))
                workers.append(self.service.wait_for("blocked", before + number + 1))
            assert len(set(workers)) == WORKERS
            yield workers
        assert [int(reply.result()) for reply in replies] == workers

    def work_and_replace_one(self) -> int:
        """Uses each worker before and after one is replaced, and returns the number of acquires."""
        with self.all_in_a_lock():
            pass
        replaced = int(get(self.port, "work"))
        os.kill(replaced, signal.SIGTERM)
        wait_until(lambda: not Path(f"/proc/{replaced}").exists())
        with self.all_in_a_lock():
            return 2 * WORKERS + 1


@pytest.mark.parametrize(
    "command",
    [
        *(
            f"{GUNICORN} -k {kind}{how}"
            for kind in ("sync", "gevent")
            for how in ("", " --preload")
        ),
        UVICORN,
    ],
    ids=["sync", "sync-preload", "gevent", "gevent-preload", "uvicorn"],
)
def test_a_web_server_counts_each_acquire_also_of_a_replaced_worker(
    service: Service, samples: CollectorRegistry, command: str
) -> None:
    workers = Workers(service, command, service.url)
    acquires = workers.work_and_replace_one()
    wait_until(lambda: total(samples, "use_time_seconds_count") == acquires)
    get(workers.port, "work")
    workers.process.terminate()
    workers.process.wait(programs.LIMIT)
    assert total(samples, "use_time_seconds_count") == acquires + 1
    assert not total(samples, "leases")


def test_a_killed_worker_of_gunicorn_holds_no_lock_in_the_metrics(
    service: Service, samples: CollectorRegistry
) -> None:
    workers = Workers(service, GUNICORN, service.url)
    with pytest.raises(ConnectionError), workers.all_in_a_lock() as ids:
        wait_until(lambda: total(samples, "leases") == WORKERS)
        os.kill(ids[0], signal.SIGKILL)
        wait_until(lambda: total(samples, "leases") == WORKERS - 1)


UWSGI_APP = """
import os
import fencelock, fencelock.prometheus
from steps import report

clients = [fencelock.connect("redis://127.0.0.1/") for _ in range(2)]
with clients[0].lock(f"start/{os.getpid()}"):
    pass

def register():
    for client in clients:
        fencelock.prometheus.register(client)

def work():
    for client in clients:
        with client.lock(f"order/{os.getpid()}"):
            report("worked")

def application(environ, start_response):
    work()
    start_response("200 OK", [])
    return [b"%d" % os.getpid()]
"""
AT_IMPORT = "register()"
IN_POSTFORK = "from uwsgidecorators import postfork; postfork(register)"
UWSGI_WARNING = "register was called before uWSGI's fork"


def start_uwsgi(service: Service, options: str, *code: str, app: str = UWSGI_APP) -> int:
    """Starts uWSGI, and returns its port."""
    service.write("app.py", app, *code)
    port = free_port()
    command = f"--http-socket=127.0.0.1:{port} --module=app --die-on-term --enable-threads"
    # A process that is just starting can miss the stop, and would otherwise get 60 s.
    command += " --worker-reload-mercy=20 --mule-reload-mercy=20"
    command += f" --binary-path={sys.executable}"  # or a reload would leave the virtual environment
    uwsgi = str(Path(sys.executable).with_name("pyuwsgi"))
    service.serve(uwsgi, *f"{command} --processes=2 {options}".split())
    wait_until(lambda: listens(port))
    return port


@pytest.mark.parametrize("master", ["--master", ""], ids=["master", "no-master"])
def test_before_uwsgis_fork_register_warns_once_and_starts_no_thread(
    service: Service, samples: CollectorRegistry, master: str
) -> None:
    get(start_uwsgi(service, master, AT_IMPORT), "")
    # A Python thread inherits the name of its process. The native threads of `connect` don't.
    process = Path(f"/proc/{service.processes[0].pid}")
    names = [name.read_text() for name in process.glob("task/*/comm")]
    assert names.count((process / "comm").read_text()) == 1
    (warning,) = [line for line in service.log().splitlines() if UWSGI_WARNING in line]
    assert all(remedy in warning for remedy in ("lazy-apps", "enable-threads", "@postfork"))


@pytest.mark.parametrize(
    ("options", "code", "warnings"),
    [
        pytest.param("--master --lazy-apps", [AT_IMPORT], 0, id="lazy-apps"),
        pytest.param("--lazy-apps", [AT_IMPORT], 0, id="lazy-apps-no-master"),
        pytest.param("--master", [IN_POSTFORK], 0, id="postfork"),
        pytest.param("--master", [AT_IMPORT, IN_POSTFORK], 1, id="postfork-after-the-warning"),
    ],
)
def test_uwsgi_counts_each_acquire_with_each_remedy(
    service: Service, samples: CollectorRegistry, options: str, code: list[str], warnings: int
) -> None:
    if "--master" in options:  # only a master replaces workers
        options += " --max-requests=3 --min-worker-lifetime=0 --forkbomb-delay=0"
    port = start_uwsgi(service, options, *code)
    workers = {get(port, "") for _ in range(10)}
    assert len(workers) > 2 or "--master" not in options
    wait_until(lambda: total(samples, "use_time_seconds_count") == 20)
    assert service.log().count(UWSGI_WARNING) == warnings


def test_a_mule_and_a_spooler_of_uwsgi_count_their_acquires(
    service: Service, samples: CollectorRegistry
) -> None:
    (service.folder / "spool").mkdir()
    start_uwsgi(service, "--master --mule --spooler=spool", IN_POSTFORK, "postfork(work)")
    service.wait_for("worked", 8)
    wait_until(lambda: total(samples, "use_time_seconds_count") == 8)
    assert UWSGI_WARNING not in service.log()


TASKS = """
import fencelock
from celery import Celery
from steps import report

client = fencelock.connect("redis://127.0.0.1/")
app = Celery(broker="redis://127.0.0.1/")
app.conf.broker_transport_options = {{"global_keyprefix": {prefix!r}}}
app.conf.worker_enable_remote_control = False

@app.task
def ship(order):
    with client.lock(f"order/{{order}}"):
        report("shipped")
"""


def test_celery_counts_each_task_of_children_that_it_replaces(
    service: Service, samples: CollectorRegistry
) -> None:
    recipe = pages.code("core/docs/monitoring.md", "python", "Several Python workers")
    service.write("tasks.py", TASKS.format(prefix=service.prefix), recipe)
    assert service.python("-c", "import tasks\nfor n in range(20): tasks.ship.delay(n)").wait() == 0
    options = ["--concurrency=4", "--max-tasks-per-child=3"]
    worker = service.serve(sys.executable, "-m", "celery", "-A", "tasks", "worker", *options)
    service.wait_for("shipped", 20)
    worker.terminate()
    assert worker.wait(programs.LIMIT) == 0
    assert len({child for _, child in service.reports()}) > 4
    assert total(samples, "use_time_seconds_count") == 20


OPENTELEMETRY = """
import uuid
import fencelock.opentelemetry
from opentelemetry.sdk.metrics import MeterProvider, export
from opentelemetry.sdk.resources import Resource

def post_worker_init(worker):
    from scraped_service import client

    exporter = export.ConsoleMetricExporter(
        out=open(f"exported-{worker.pid}", "w"), formatter=lambda data: data.to_json(None) + "\\n"
    )
    resource = Resource.create({"service.instance.id": str(uuid.uuid4())})
    provider = MeterProvider([export.PeriodicExportingMetricReader(exporter)], resource)
    fencelock.opentelemetry.instrument(client, provider)
"""


def test_with_opentelemetry_the_sum_over_the_instances_counts_each_acquire(
    service: Service,
) -> None:
    workers = Workers(service, f"{GUNICORN} --preload", service.url, hooks=OPENTELEMETRY)
    acquires = workers.work_and_replace_one()
    workers.process.terminate()
    workers.process.wait(programs.LIMIT)
    # Like a metrics server, this keeps the last value of each instance.
    counts = {
        sent["resource"]["attributes"]["service.instance.id"]: point["count"]
        for file in service.folder.glob("exported-*")
        for line in file.read_text().splitlines()
        for sent in json.loads(line)["resource_metrics"]
        for scope in sent["scope_metrics"]
        for metric in scope["metrics"]
        if metric["name"] == "fencelock.use_time"
        for point in metric["data"]["data_points"]
    }
    assert (len(counts), sum(counts.values())) == (WORKERS + 1, acquires)
