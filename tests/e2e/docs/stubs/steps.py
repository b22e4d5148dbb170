"""The reader's own work, which a test can watch and hold up. services.py is the other side."""

import asyncio
import os
import time
from pathlib import Path


def report(event: str) -> None:
    with Path("events").open("a") as events:
        events.write(f"{event} {os.getpid()}\n")


def may_end() -> bool:
    if Path("fail").exists():
        Path("fail").unlink()
        raise ConnectionError("the storage is down")
    return Path("proceed").exists()


def work(*_: object, **__: object) -> None:
    report("begin")
    while not may_end():
        time.sleep(0.01)
    report("end")


async def work_async() -> None:
    report("begin")
    while not may_end():  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    report("end")
