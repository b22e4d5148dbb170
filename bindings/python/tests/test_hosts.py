"""Frameworks judge errors by their class and methods by their kind, and must get both right."""

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from typing import Any

import pytest
from fastapi import BackgroundTasks, FastAPI
from fastapi.responses import StreamingResponse

import fencelock
from fencelock import Client, LockTimeout, Unavailable

pytestmark = pytest.mark.parametrize("url", ["memory"], indirect=True)


async def get(app: FastAPI) -> list[Any]:
    """Requests the path `/`, and returns the messages of the reply."""
    sent: list[Any] = []

    async def send(message: Any) -> None:
        sent.append(message)

    scope = {"type": "http", "method": "GET", "path": "/", "query_string": b"", "headers": []}
    await app({**scope, "asgi": {"spec_version": "2.4"}}, asyncio.Future, send)
    return sent


def test_a_kombu_consumer_does_not_take_a_timeout_for_an_empty_queue(
    client: Client, name: str
) -> None:
    kombu, mixins = import_module("kombu"), import_module("kombu.mixins")  # mostly without types
    queue, messages = kombu.Queue(name), list[Any]()

    def handle(_: object, message: Any) -> None:
        messages.append(message)
        with client.lock(name, timeout=0):
            message.ack()

    with kombu.Connection("memory://") as connection, client.lock(name):
        connection.Producer().publish("order", routing_key=name, declare=[queue])
        worker = mixins.ConsumerMixin()
        worker.connection = connection
        worker.get_consumers = lambda consumer, _: [consumer([queue], callbacks=[handle])]
        # If kombu swallows the error, its own timeout follows after two polls.
        with pytest.raises(LockTimeout):
            next(worker.consume(timeout=2))
    assert [message.acknowledged for message in messages] == [False]


def test_a_polled_future_does_not_take_a_timeout_for_unfinished_work(client: Client) -> None:
    with client.lock("a"), ThreadPoolExecutor(1) as thread:
        future = thread.submit(client.lock("a").acquire, timeout=0)
        with pytest.raises(LockTimeout):
            try:
                future.result()
            except TimeoutError:
                pytest.fail("a loop would poll this future forever")


def test_a_streamed_reply_does_not_take_an_outage_for_a_client_that_has_left(url: str) -> None:
    app = FastAPI()

    def lines() -> Iterator[str]:
        yield "first line"
        fencelock.connect("redis://127.0.0.1:1/")

    app.get("/")(lambda: StreamingResponse(lines()))
    with pytest.raises(Unavailable):
        asyncio.run(get(app))


@pytest.mark.parametrize("through", ["lock", "lease"])
def test_g7_a_background_task_of_fastapi_awaits_the_release(client: Client, through: str) -> None:
    app, lock = FastAPI(), client.lock("a")

    @app.get("/")
    async def start(tasks: BackgroundTasks) -> None:
        lease = await lock.acquire_async()
        tasks.add_task(lock.release_async if through == "lock" else lease.release_async)

    assert asyncio.run(get(app))[0]["status"] == 200
    assert not lock.locked()
