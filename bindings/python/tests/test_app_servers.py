"""Tests under application servers. One client, made at import, works in each worker that the server
forks."""

import contextlib
import os
import re
import signal
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import fencelock
from support import free_port, wait_until

pytestmark = pytest.mark.slow

REQUESTS = 200

SERVICE = """
import os
import fencelock

client = fencelock.connect()  # at import, before any worker is forked
lock = client.lock(os.environ["LOCK"])

def work():
    # This fails if another worker is inside.
    os.close(os.open("inside", os.O_CREAT | os.O_EXCL))
    with open("done", "a") as done:
        done.write("1\\n")
    os.remove("inside")

def application(environ, start_response):
    with lock:
        work()
    start_response("200 OK", [("Content-Length", "0")])
    return []
"""

FASTAPI = """
from fastapi import FastAPI
from service import lock, work

app = FastAPI()

@app.get("/")
async def sell():
    async with lock:
        work()

@app.get("/blocking")
def sell_in_a_thread():
    with lock:
        work()
"""

CELERY = """
from celery import Celery
from service import lock, work

app = Celery(broker_url="filesystem://", task_ignore_result=True)
app.conf.broker_transport_options = {"data_folder_in": "queue", "data_folder_out": "queue"}

@app.task
def sell():
    with lock:
        work()
"""


@pytest.fixture
def service(
    redis_url: str, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Path]:
    """A folder with the code of the service. At the end, all work must be done and the lock
    free."""
    monkeypatch.setenv("FENCELOCK_URL", redis_url)
    monkeypatch.setenv("LOCK", name)
    for module, code in ("service", SERVICE), ("asgi", FASTAPI), ("tasks", CELERY):
        (tmp_path / f"{module}.py").write_text(code)
    (tmp_path / "queue").mkdir()
    yield tmp_path
    assert len((tmp_path / "done").read_text().splitlines()) == REQUESTS
    with fencelock.connect(redis_url) as client:
        assert client.inspect(name).state == "free"


@contextlib.contextmanager
def running(service: Path, *command: str) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a server during the block, stops it as its operator does, and then checks its log."""
    words = [sys.executable, "-m", *command]
    with (service / "log").open("w") as log:
        server = subprocess.Popen(
            words, cwd=service, stdout=log, stderr=log, start_new_session=True
        )
    try:
        yield server
        server.send_signal(signal.SIGTERM)
        assert server.wait(60) in (0, -signal.SIGTERM)
    finally:
        # macOS rejects a signal to a group that only has zombies.
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(server.pid, signal.SIGKILL)
        server.wait()
        print(text := (service / "log").read_text())  # pytest shows this after a failure
    assert not re.search("panicked|PanicException|bug in fencelock", text)


def request_all(server: subprocess.Popen[bytes], port: int, *paths: str) -> None:
    """Sends all requests, 20 at once. Each one must succeed."""

    def replies() -> bool:
        assert server.poll() is None
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port)):
            return True
        return False

    def get(number: int) -> int:
        url = f"http://127.0.0.1:{port}/{paths[number % len(paths)]}"
        with urllib.request.urlopen(url, timeout=60) as reply:
            return int(reply.status)

    wait_until(replies, 60)
    with ThreadPoolExecutor(20) as pool:
        assert set(pool.map(get, range(REQUESTS))) == {200}


@pytest.mark.parametrize("workers", ["sync", "gevent"])
def test_gunicorn_serves_one_request_at_a_time(service: Path, workers: str) -> None:
    port = free_port()
    options = ["--preload", "--workers=4", f"--worker-class={workers}", f"--bind=127.0.0.1:{port}"]
    options += ["--log-level=warning"]
    with running(service, "gunicorn", *options, "service:application") as server:
        request_all(server, port, "")


def test_uvicorn_with_fastapi_serves_one_request_at_a_time(service: Path) -> None:
    port = free_port()
    with running(service, "uvicorn", f"--port={port}", "--log-level=warning", "asgi:app") as server:
        request_all(server, port, "", "blocking")


def test_celery_runs_one_task_at_a_time(service: Path) -> None:
    with running(service, "celery", "-A", "tasks", "worker", "--pool=prefork", "--concurrency=4"):
        send = f"import tasks\nfor _ in range({REQUESTS}): tasks.sell.delay()"
        subprocess.run([sys.executable, "-c", send], cwd=service, check=True)
        done = service / "done"
        wait_until(lambda: done.exists() and len(done.read_text()) == 2 * REQUESTS, 120)
