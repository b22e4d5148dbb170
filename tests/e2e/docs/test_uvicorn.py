"""The recipe for FastAPI under a real uvicorn, which ends by a signal, without exit functions."""

import signal
import socket
import sqlite3
import sys
from contextlib import closing
from http.client import HTTPConnection

import programs
import pytest
import recipes
from recipes import example, plain_and_fenced
from services import Process, Service, wait_until, with_ttl

pytestmark = pytest.mark.slow

# A request works inside its transaction. A background task needs time to clean up.
OWN = """
import asyncio
from fastapi_service import *
from steps import report, work_async

load = AsyncSession.get_one

async def get_one(session, model, key, **options):
    if model is Product:
        await work_async()
    return await load(session, model, key, **options)

AsyncSession.get_one = get_one
offer_one_unit(1)

async def delete_old_carts():
    try:
        await work_async()
    finally:
        await asyncio.sleep(0.2)
        report("cleaned")
"""

# A chat behind a middleware. The garbage collector is off, as on an idle worker, because it would
# end the block of an abandoned generator.
CHAT = """
import gc
from pathlib import Path
from sqlalchemy import text

gc.disable()

@app.middleware("http")
async def log(request, call_next):
    report("request")
    return await call_next(request)

async def load_history(chat_id):
    async with async_engine.connect() as connection:
        return (await connection.scalar(text("SELECT history FROM chat"))).split()

async def generate(history):
    yield f"first{len(history)}"
    if Path("endless").exists():
        Path("endless").unlink()
        report("begin")
        while True:  # without an await, so a disconnect finds the generator at its yield
            yield "word" * 25_000
    await work_async()
    yield f"last{len(history)}"

async def save_history(connection, chat_id, history):
    await connection.execute(text("UPDATE chat SET history = :new"), {"new": " ".join(history)})
"""


class Server:
    def __init__(
        self,
        service: Service,
        *options: str,
        fenced: bool = False,
        background: bool = False,
        chat: bool = False,
    ) -> None:
        code = recipes.fastapi(fenced)
        if background:
            lifespan = example("python/frameworks/fastapi_lifespan.py")
            code = code.replace("app = FastAPI()\n", lifespan).replace("sleep(60)", "sleep(0.1)")
        if chat:
            code += CHAT + example("python/frameworks/fastapi_stream.py")
        service.write("page.py", OWN, with_ttl(code, 300))
        with socket.create_server(("127.0.0.1", 0)) as probe:
            self.port = probe.getsockname()[1]
        self.service = service
        self.process: Process = service.serve(
            sys.executable, "-m", "uvicorn", f"--port={self.port}", *options, "page:app"
        )
        wait_until(self.listens)

    def listens(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def buy(self) -> closing[HTTPConnection]:
        return self.post("/products/1/orders")

    def post(self, path: str) -> closing[HTTPConnection]:
        browser = HTTPConnection("127.0.0.1", self.port, timeout=programs.LIMIT)
        browser.request("POST", path)
        return closing(browser)

    def terminate(self) -> None:
        self.process.terminate()
        wait_until(lambda: not self.listens())

    def wait(self) -> None:
        assert self.process.wait(programs.LIMIT) == -signal.SIGTERM

    def orders(self) -> int:
        return len(self.execute("SELECT * FROM orders"))

    def execute(self, sql: str) -> list[tuple[object, ...]]:
        with closing(sqlite3.connect(self.service.folder / "service.db")) as database:
            return database.execute(sql).fetchall()


@pytest.fixture
def chat(service: Service) -> Server:
    server = Server(service, chat=True)
    server.execute("CREATE TABLE chat AS SELECT '' AS history")
    return server


@plain_and_fenced
def test_g13_a_request_keeps_its_lock_and_ends_after_term(service: Service, fenced: bool) -> None:
    server = Server(service, fenced=fenced)
    with server.buy() as browser:
        service.wait_for("begin")
        server.terminate()
        assert service.state("product/1") == "held"
        service.proceed()
        assert browser.getresponse().status == 201
    server.wait()
    assert (server.orders(), service.state("product/1")) == (1, "free")


@plain_and_fenced
def test_g7_a_request_ends_and_releases_after_its_client_has_gone(
    service: Service, fenced: bool
) -> None:
    server = Server(service, fenced=fenced)
    with service.rival.lock("product/1"), server.buy():
        wait_until(lambda: service.rival.inspect("product/1").queue)
    service.wait_for("begin")
    service.proceed()
    wait_until(lambda: service.state("product/1") == "free")
    assert server.orders() == 1


def test_g1_a_stream_keeps_its_lock_until_it_has_saved(service: Service, chat: Server) -> None:
    with chat.post("/chats/1") as first:
        service.wait_for("begin")
        with chat.post("/chats/1") as second:
            service.wait_for("request", 2)
            assert service.state("chat/1") == "held"
            service.proceed()
            assert first.getresponse().read() == b"first0last0"
            assert second.getresponse().read() == b"first2last2"
    assert chat.execute("SELECT history FROM chat") == [("first0 last0 first2 last2",)]
    wait_until(lambda: service.state("chat/1") == "free")


def test_g7_a_disconnect_passes_a_streams_lock_on(service: Service, chat: Server) -> None:
    (service.folder / "endless").touch()
    with chat.post("/chats/1") as first:
        service.wait_for("begin")
        with chat.post("/chats/1") as second:
            service.wait_for("request", 2)
            assert service.state("chat/1") == "held"
            service.proceed()
            first.close()
            assert second.getresponse().read() == b"first0last0"
    assert chat.execute("SELECT history FROM chat") == [("first0 last0",)]
    wait_until(lambda: service.state("chat/1") == "free")


@plain_and_fenced
def test_a_request_that_outlasts_the_graceful_shutdown_stores_nothing(
    service: Service, fenced: bool
) -> None:
    server = Server(service, "--timeout-graceful-shutdown=1", fenced=fenced)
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
