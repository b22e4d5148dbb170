"""fencelock under a real uWSGI, which ends Python after its thread has lost Rust's thread-locals.

The fixture `service` also fails each test whose log shows a panic.
"""

import json
import signal
import socket

import programs
import pytest
from services import Service, wait_until
from test_metrics import free_port, get, listens, start_uwsgi

pytestmark = pytest.mark.slow

APP = """
import asyncio, atexit, functools
import fencelock
from steps import report

@functools.cache
def client():
    return fencelock.connect("redis://127.0.0.1/")

def flush():
    with client().lock("flush"):
        report("flushed")

async def flush_async():
    async with client().lock("flush"):
        report("flushed")

def application(environ, start_response):
    work()
    start_response("200 OK", [])
    return [b"ok"]

def work():
    with client().lock("order"):
        pass

report("loaded")
"""
AT_EXIT = "atexit.register(flush)"
AT_EXIT_ASYNC = "atexit.register(lambda: asyncio.run(flush_async()))"
SECOND_INTERPRETER = "another interpreter of this process has imported fencelock"


class Uwsgi:
    """A master with one worker."""

    def __init__(self, service: Service, options: str, *code: str) -> None:
        self.stats_port = free_port()
        options += f" --master --processes=1 --stats=127.0.0.1:{self.stats_port}"
        self.port = start_uwsgi(service, options, *code, app=APP)

    def wait_until_idle(self) -> None:
        """A worker that is starting misses a signal, and a busy one skips its exit functions."""

        def is_idle() -> bool:
            with socket.create_connection(("127.0.0.1", self.stats_port)) as stats:
                (worker,) = json.load(stats.makefile())["workers"]
            return bool(worker["accepting"] and worker["status"] == "idle")

        wait_until(lambda: listens(self.stats_port) and is_idle())


@pytest.mark.parametrize("code", [AT_EXIT, AT_EXIT_ASYNC], ids=["blocking", "asyncio"])
@pytest.mark.parametrize("requests", [0, 1], ids=["first-lock", "later-lock"])
@pytest.mark.parametrize("how", ["", "--lazy-apps"], ids=["preloaded", "lazy-apps"])
def test_g13_a_worker_takes_a_lock_at_its_exit(
    service: Service, code: str, requests: int, how: str
) -> None:
    uwsgi = Uwsgi(service, how, code)
    for _ in range(requests):
        get(uwsgi.port, "")
    uwsgi.wait_until_idle()
    service.stop_servers()
    assert service.events("flushed")
    assert service.state("flush") == "free"


def test_g13_a_worker_locks_at_its_exit_in_a_loop_that_has_locked_before(service: Service) -> None:
    code = "loop = asyncio.new_event_loop(); run = lambda: loop.run_until_complete(flush_async())"
    Uwsgi(service, "--lazy-apps", code, "run(); atexit.register(run)").wait_until_idle()
    service.stop_servers()
    assert (len(service.events("flushed")), service.state("flush")) == (2, "free")


def test_g13_a_worker_whose_master_has_connected_takes_its_first_lock_at_its_exit(
    service: Service,
) -> None:
    Uwsgi(service, "", "client()", AT_EXIT).wait_until_idle()
    service.stop_servers()
    assert service.events("flushed")


def test_g13_each_reload_runs_the_exit_functions_and_releases(service: Service) -> None:
    """Without lazy-apps, a debug check of tokio could abort the master in an unoptimised build."""
    keep = "def work(): global lease; lease = client().lock('order', ttl=3600).acquire(timeout=0)"
    uwsgi = Uwsgi(service, "--lazy-apps", keep, AT_EXIT)
    for life in 1, 2:
        get(uwsgi.port, "")
        uwsgi.wait_until_idle()
        assert service.state("order") == "held"
        service.servers[0].send_signal(signal.SIGHUP)
        service.wait_for("loaded", life + 1)
        assert (len(service.events("flushed")), service.state("order")) == (life, "free")
    uwsgi.wait_until_idle()
    assert "stays held" not in service.log()


KEEP = """
import steps
from uwsgidecorators import spool

def keep(*_):
    global lease
    atexit.register(report, "exit")
    lease = client().lock("kept", ttl=3600).acquire(timeout=0)
    report("kept")
"""


@pytest.mark.parametrize(
    ("code", "exits", "state"),
    [
        pytest.param("work = keep", ["exit"], "free", id="idle"),
        pytest.param("def work(): keep(); steps.work()", [], "held", id="busy"),
        pytest.param("work = spool(keep).spool", [], "held", id="spooler"),
    ],
)
def test_g13_only_an_idle_worker_runs_its_exit_functions_and_releases(
    service: Service, code: str, exits: list[str], state: str
) -> None:
    (service.folder / "spool").mkdir()
    options = f"--spooler=spool --spooler-frequency=1 --spooler-chdir={service.folder}"
    uwsgi = Uwsgi(service, options, KEEP, code)
    with socket.create_connection(("127.0.0.1", uwsgi.port)) as request:
        request.sendall(b"GET / HTTP/1.0\r\n\r\n")
        service.wait_for("kept")
        if exits:
            uwsgi.wait_until_idle()
        (server,) = service.servers
        server.terminate()  # `stop_servers` would let the work end first
        server.wait(programs.LIMIT)
    assert (service.events("exit"), service.state("kept")) == (exits, state)


@pytest.mark.parametrize(
    ("options", "warnings"),
    [("--mount=/second=app.py", 1), ("--single-interpreter", 0)],
    ids=["two-applications", "remedy"],
)
def test_only_a_second_application_gets_a_warning(
    service: Service, options: str, warnings: int
) -> None:
    get(Uwsgi(service, options).port, "")
    assert service.log().count(SECOND_INTERPRETER) == warnings
