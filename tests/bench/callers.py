"""A worker of `tables.py`, whose callers take one name again and again.

usage: callers.py URL

A worker prints a line when it's ready. It then reads requests: [WAY, NAME, CALLERS, WORK, END].
Each reply has the `calls`, as [requested, entered, left, returned]. All times are seconds of the
system's monotonic clock. The callers arrive within 0.1 s, and begin no call after END. If WAY has
the word `rests`, they pause for as long as WORK after each call. With the word `tokens`, the
reply's `tokens` has [entered, token] for each lease.
"""

import asyncio
import json
import random
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, nullcontext
from functools import cache
from time import monotonic as now
from typing import Any

import fencelock

TTL = 30
ARRIVAL = 0.1
Call = tuple[float, float, float, float]

url = sys.argv[1]
client = fencelock.connect(url)


@cache
def peer_client() -> Any:
    """Imports late, because the peers load OpenTelemetry, which fencelock would then use."""
    import pymongo
    import redis

    if url.startswith("redis"):
        return redis.Redis.from_url(url)
    return pymongo.MongoClient(url, w="majority").bench.locks


def new_lock(way: str, name: str) -> fencelock.Lock:
    return client.lock(name, fair=True) if "fair" in way else client.lock(name)


def any_lock(way: str, name: str) -> AbstractContextManager[object]:
    poll = 0.001 if "eager" in way else 0.1
    if "redis-py" in way:
        lock: AbstractContextManager[object] = peer_client().lock(name, timeout=TTL, sleep=poll)
        return lock
    if "findAndModify" in way:
        from find_and_modify import FindAndModify

        return FindAndModify(peer_client(), name, TTL, poll)
    return new_lock(way, name)


def in_threads(
    callers: int, end: float, call: Callable[[], tuple[float, float]], rest: float = 0
) -> list[Call]:
    """Repeats a call, which returns the times at which it entered and left its block."""

    def repeat(_: int) -> list[Call]:
        time.sleep(random.uniform(0, ARRIVAL))
        calls: list[Call] = []
        while (requested := now()) < end or not calls:
            calls.append((requested, *call(), now()))
            if rest:
                time.sleep(rest)
        return calls

    with ThreadPoolExecutor(callers) as threads:
        return [one for calls in threads.map(repeat, range(callers)) for one in calls]


async def in_tasks(lock: fencelock.Lock, callers: int, work: float) -> list[Call]:
    """Prints a line when all callers wait, and cancels them at the next line of input."""
    calls: list[Call] = []
    has_begun = asyncio.Event()

    async def repeat() -> None:
        while True:
            requested = now()
            async with lock:
                entered = now()
                if work:
                    await asyncio.sleep(work)
                left = now()
            calls.append((requested, entered, left, now()))
            has_begun.set()

    tasks = [asyncio.create_task(repeat()) for _ in range(callers)]
    await has_begun.wait()
    print("null", flush=True)
    await asyncio.to_thread(sys.stdin.readline)
    assert not (errors := [task.exception() for task in tasks if task.done()]), errors[0]
    return calls


def run(way: str, name: str, callers: int, work: float, end: float) -> object:
    if "tasks" in way:
        return {"calls": asyncio.run(in_tasks(new_lock(way, name), callers, work))}
    mutex = threading.Lock() if "mutex" in way else nullcontext()

    tokens: list[tuple[float, int]] = []

    def call() -> tuple[float, float]:
        with mutex, any_lock(way, name) as lease:
            entered = now()
            if "tokens" in way and isinstance(lease, fencelock.Lease):
                tokens.append((entered, lease.token))
            if work:
                time.sleep(work)
            return entered, now()

    calls = in_threads(callers, end, call, work if "rests" in way else 0)
    return {"calls": calls, "tokens": tokens}


def serve(handle: Callable[[str, str, int, float, float], object]) -> None:
    print("null", flush=True)
    for line in sys.stdin:
        print(json.dumps(handle(*json.loads(line))), flush=True)


if __name__ == "__main__":
    serve(run)
