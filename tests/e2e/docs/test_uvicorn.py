"""The recipe for FastAPI under a real uvicorn, which ends by a signal, without exit functions."""

import signal
import socket
import sqlite3
from contextlib import closing
from http.client import HTTPConnection

import pages
import programs
import pytest
from services import Process, Service, wait_until, with_ttl

pytestmark = pytest.mark.slow

PAGE = "core/docs/frameworks.md"

# A request works inside its transaction. A background task needs time to clean up.
OWN = """
import asyncio
from fastapi_service import *
from steps import report, work_async

load = AsyncSession.get_one

async def get_one(session, model, key):
    if model is Product:
        await work_async()
    return await load(session, model, key)

AsyncSession.get_one = get_one
offer_one_unit(1)

async def delete_old_carts():
    try:
        await work_async()
    finally:
        await asyncio.sleep(0.2)
        report("cleaned")
"""


class Server:
    def __init__(self, service: Service, *options: str, background: bool = False) -> None:
        code = pages.code(PAGE, "python", "FastAPI")
        if background:
            lifespan = pages.code(PAGE, "python", "Shutdown and background tasks")
            code = code.replace("app = FastAPI()\n", lifespan).replace("sleep(60)", "sleep(0.1)")
        service.write("page.py", OWN, with_ttl(code, 300))
        with socket.create_server(("127.0.0.1", 0)) as probe:
            self.port = probe.getsockname()[1]
        self.service = service
        self.process: Process = service.python(
            "-m", "uvicorn", f"--port={self.port}", *options, "page:app"
        )
        wait_until(self.listens)

    def listens(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def buy(self) -> closing[HTTPConnection]:
        browser = HTTPConnection("127.0.0.1", self.port, timeout=programs.LIMIT)
        browser.request("POST", "/products/1/orders")
        return closing(browser)

    def terminate(self) -> None:
        self.process.terminate()
        wait_until(lambda: not self.listens())

    def wait(self) -> None:
        assert self.process.wait(programs.LIMIT) == -signal.SIGTERM

    def orders(self) -> int:
        with closing(sqlite3.connect(self.service.folder / "service.db")) as database:
            return len(database.execute("SELECT * FROM orders").fetchall())


def test_g13_a_request_keeps_its_lock_and_ends_after_term(service: Service) -> None:
    server = Server(service)
    with server.buy() as browser:
        service.wait_for("begin")
        server.terminate()
        assert service.state("product/1") == "held"
        service.proceed()
        assert browser.getresponse().status == 201
    server.wait()
    assert (server.orders(), service.state("product/1")) == (1, "free")


def test_g7_a_request_ends_and_releases_after_its_client_has_gone(service: Service) -> None:
    server = Server(service)
    with service.rival.lock("product/1"), server.buy():
        wait_until(lambda: service.rival.inspect("product/1").queue)
    service.wait_for("begin")
    service.proceed()
    wait_until(lambda: service.state("product/1") == "free")
    assert server.orders() == 1


def test_a_request_that_outlasts_the_graceful_shutdown_stores_nothing(service: Service) -> None:
    server = Server(service, "--timeout-graceful-shutdown=1")
    with server.buy():
        service.wait_for("begin")
        server.terminate()
        server.wait()
    assert server.orders() == 0


def test_g13_term_cancels_a_background_task_and_then_frees_its_lock(service: Service) -> None:
    server = Server(service, background=True)
    service.wait_for("begin")
    server.terminate()
    wait_until(lambda: service.state("carts") == "free")
    assert service.events("begin", "end", "cleaned") == ["begin", "cleaned"]
    server.wait()


def test_g7_term_withdraws_a_background_task_that_waits(service: Service) -> None:
    with service.rival.lock("carts"):
        server = Server(service, background=True)
        wait_until(lambda: service.rival.inspect("carts").queue)
        server.terminate()
        server.wait()
        assert not service.rival.inspect("carts").queue


def test_a_background_task_continues_after_an_error(service: Service) -> None:
    service.fail()
    service.proceed()
    Server(service, background=True)
    service.wait_for("end")
    assert service.events("begin", "end")[:3] == ["begin", "begin", "end"]
