"""A web service with metrics, for gunicorn and uvicorn. spring/ has the same one in Java."""

import contextlib
import fcntl
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import fencelock
import fencelock.prometheus
from fastapi import FastAPI, Response
from prometheus_client import CollectorRegistry, generate_latest, multiprocess
from steps import report

url = Path("url").read_text()
client = fencelock.connect(url)
copy = fencelock.prometheus.register(client)


def handle(action: str) -> bytes:
    name = f"order/{os.getpid()}"
    if action == "metrics":
        registry = CollectorRegistry()
        multiprocess.MultiProcessCollector(registry)  # type: ignore[no-untyped-call]
        return generate_latest(registry)
    lock = client.lock(name, timeout=1 if action == "hurry" else None)
    with contextlib.suppress(fencelock.LockLost, fencelock.Unavailable), lock as lease:
        if action == "block":
            # Unlike a sleep, this also keeps a gevent worker from taking another request.
            report("blocked")
            with Path("gate").open() as gate:
                fcntl.flock(gate, fcntl.LOCK_SH)
        elif action == "skip":
            assert client.lock(name).try_acquire() is None
        elif action == "lose":
            with fencelock.connect(url) as other:
                other.force_release(name)
            lease.renew()
    return b"%d" % os.getpid()


def wsgi(environ: dict[str, str], start_response: Any) -> list[bytes]:
    body = handle(environ["PATH_INFO"].lstrip("/"))
    start_response("200 OK", [("Content-Type", "text/plain; version=0.0.4")])
    return [body]


@contextlib.asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    yield
    copy()


asgi = FastAPI(lifespan=lifespan)


@asgi.get("/{action}")
async def get(action: str) -> Response:
    return Response(handle(action))  # blocks this worker, so that another one takes a request
